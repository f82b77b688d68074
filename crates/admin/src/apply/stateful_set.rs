//! The calls to Kubernetes about one StatefulSet and its pods, from a pod in its namespace. It must never touch another object,
//! or show the pod's token.

use std::path::Path;
use std::time::Duration;

use larder_cluster::layout::Address;
use serde_json::{Value, json};
use ureq::http::{Response, StatusCode};
use ureq::{Agent, Body};

use crate::operation::{Failure, Remedy};

/// Where Kubernetes mounts the files of a pod's service account.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
const SCALING: &str = "get and patch statefulsets/scale";
const POD_ADVICE: &str =
    "Run the command in a pod with a service account token, or take statefulSet out of the file.";

/// Access to a StatefulSet.
#[derive(Clone)]
pub(super) struct StatefulSet {
    pub name: String,
    url: String,
    pods_url: String,
    agent: Agent,
}

impl StatefulSet {
    /// Sends nothing yet.
    pub fn of(name: &str) -> Result<StatefulSet, Failure> {
        let (server, namespace, agent) = find_api(TIMEOUT)?;
        let url =
            format!("https://{server}/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}");
        let pods_url = format!("https://{server}/api/v1/namespaces/{namespace}/pods");
        Ok(StatefulSet { name: name.to_owned(), url, pods_url, agent })
    }

    /// The step that sets the number, in words.
    pub fn describe(&self, pods: usize) -> String {
        format!("Scale the StatefulSet {} to {pods}", self.name)
    }

    pub fn get(&self) -> Result<usize, Failure> {
        let scale = self.fetch(&format!("{}/scale", self.url), SCALING)?;
        // Kubernetes leaves a zero out.
        let pods =
            scale.get("spec").and_then(|spec| spec.get("replicas").map_or(Some(0), Value::as_u64));
        pods.and_then(|it| usize::try_from(it).ok())
            .ok_or_else(|| Failure::new("The reply of Kubernetes is no scale.").advise(POD_ADVICE))
    }

    pub fn set(&self, pods: usize) -> Result<(), Failure> {
        let request =
            self.agent.patch(format!("{}/scale", self.url)).header("Authorization", bearer()?);
        let request = request.header("Content-Type", "application/merge-patch+json");
        self.body_of(request.send(json!({ "spec": { "replicas": pods } }).to_string()), SCALING)
            .map(drop)
    }

    pub fn object(&self) -> Result<Value, Failure> {
        self.fetch(&self.url, "get statefulsets")
    }

    /// The list of the pods that a label selector matches.
    pub fn pods(&self, selector: &str) -> Result<Value, Failure> {
        self.fetch(&format!("{}?labelSelector={selector}", self.pods_url), "list pods")
    }

    /// Stops a pod within its disruption budget, so that a drain cannot take another at the same time.
    pub fn evict(&self, pod: &str, uid: &str) -> Result<(), Failure> {
        let request = self.agent.post(format!("{}/{pod}/eviction", self.pods_url));
        let request =
            request.header("Authorization", bearer()?).header("Content-Type", "application/json");
        let options = json!({ "preconditions": { "uid": uid } });
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod }, "deleteOptions": options
        });
        self.body_of(request.send(eviction.to_string()), "create pods/eviction").map(drop)
    }

    pub fn delete(&self, pod: &str, uid: &str) -> Result<(), Failure> {
        let request = self.agent.delete(format!("{}/{pod}", self.pods_url)).force_send_body();
        let request =
            request.header("Authorization", bearer()?).header("Content-Type", "application/json");
        self.body_of(
            request.send(json!({ "preconditions": { "uid": uid } }).to_string()),
            "delete pods",
        )
        .map(drop)
    }

    fn fetch(&self, url: &str, right: &str) -> Result<Value, Failure> {
        self.body_of(self.agent.get(url).header("Authorization", bearer()?).call(), right)
    }

    fn body_of(
        &self,
        response: Result<Response<Body>, ureq::Error>,
        right: &str,
    ) -> Result<Value, Failure> {
        object_in(response, &format!("the StatefulSet {}", self.name), right)
    }
}

/// The object in a reply about `subject`. A refusal names `right` as the one to check.
pub(super) fn object_in(
    response: Result<Response<Body>, ureq::Error>,
    subject: &str,
    right: &str,
) -> Result<Value, Failure> {
    let unreachable = |error: ureq::Error| Failure {
        problem: format!("The API server of Kubernetes is unreachable: {error}."),
        remedy: Remedy::Reach("Check that network policies let this pod reach it.".to_owned()),
    };
    let mut response = response.map_err(unreachable)?;
    let text = response.body_mut().read_to_string().map_err(unreachable)?;
    let (status, body) =
        (response.status(), serde_json::from_str::<Value>(&text).unwrap_or_default());
    if status.is_success() && body.is_object() {
        return Ok(body);
    }
    let message = body
        .get("message")
        .and_then(Value::as_str)
        .unwrap_or("the reply is no object")
        .trim_end_matches('.');
    let problem = format!("Kubernetes answered {status} for {subject}: {message}.");
    Err(match status {
        StatusCode::CONFLICT | StatusCode::TOO_MANY_REQUESTS => Failure::passing(problem),
        _ => Failure::new(problem).advise(format!(
            "Check that it exists, and that this pod's service account may {right}."
        )),
    })
}

/// The API server, this pod's namespace, and a client that trusts the server.
pub(super) fn find_api(timeout: Duration) -> Result<(Address, String, Agent), Failure> {
    let host = std::env::var("KUBERNETES_SERVICE_HOST").ok();
    let port = std::env::var("KUBERNETES_SERVICE_PORT").ok().and_then(|it| it.parse().ok());
    let Some((host, port)) = host.zip(port) else {
        return Err(Failure::new("KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set.")
            .advise(POD_ADVICE));
    };
    let (server, namespace) = (Address::new(host, port), read("namespace")?);
    let agent = larder_s3::direct_agent(&Path::new(ACCOUNT).join("ca.crt"), timeout)
        .map_err(|reason| Failure::new(reason).advise(POD_ADVICE))?;
    Ok((server, namespace, agent))
}

/// Kubernetes replaces the token, so it is read for each request.
pub(super) fn bearer() -> Result<String, Failure> {
    Ok(format!("Bearer {}", read("token")?))
}

fn read(name: &str) -> Result<String, Failure> {
    match std::fs::read_to_string(Path::new(ACCOUNT).join(name)) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => {
            Err(Failure::new(format!("Can't read {ACCOUNT}/{name}: {error}.")).advise(POD_ADVICE))
        }
    }
}

/// The text at a path of an object; empty if there is none.
pub(super) fn text<'a>(object: &'a Value, path: &str) -> &'a str {
    object.pointer(path).and_then(Value::as_str).unwrap_or_default()
}
