//! Reads and sets the number of pods of one StatefulSet, from a pod in its namespace. It must never make another call to
//! Kubernetes, or show the pod's token.

use std::path::Path;
use std::time::Duration;

use larder_cluster::layout::Address;
use serde_json::{Value, json};
use ureq::http::Response;
use ureq::{Agent, Body};

use crate::operation::{Failure, Remedy};

/// Where Kubernetes mounts the files of a pod's service account.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(20);
const POD_ADVICE: &str =
    "Run the command in a pod with a service account token, or take statefulSet out of the file.";

/// The `scale` subresource of a StatefulSet.
pub(super) struct Scale {
    name: String,
    url: String,
    agent: Agent,
}

impl Scale {
    /// Sends nothing yet.
    pub fn of(name: &str) -> Result<Scale, Failure> {
        let host = std::env::var("KUBERNETES_SERVICE_HOST").ok();
        let port = std::env::var("KUBERNETES_SERVICE_PORT").ok().and_then(|it| it.parse().ok());
        let Some((host, port)) = host.zip(port) else {
            return Err(Failure::new(
                "KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set.",
            )
            .advise(POD_ADVICE));
        };
        let (server, namespace) = (Address::new(host, port), read("namespace")?);
        let agent = larder_s3::direct_agent(&Path::new(ACCOUNT).join("ca.crt"), TIMEOUT)
            .map_err(|reason| Failure::new(reason).advise(POD_ADVICE))?;
        let url = format!(
            "https://{server}/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}/scale"
        );
        Ok(Scale { name: name.to_owned(), url, agent })
    }

    /// The step that sets the number, in words.
    pub fn describe(&self, pods: usize) -> String {
        format!("Scale the StatefulSet {} to {pods}", self.name)
    }

    pub fn get(&self) -> Result<usize, Failure> {
        self.pods_in(self.agent.get(&self.url).header("Authorization", bearer()?).call())
    }

    pub fn set(&self, pods: usize) -> Result<(), Failure> {
        let request = self.agent.patch(&self.url).header("Authorization", bearer()?);
        let request = request.header("Content-Type", "application/merge-patch+json");
        self.pods_in(request.send(json!({ "spec": { "replicas": pods } }).to_string())).map(drop)
    }

    fn pods_in(&self, response: Result<Response<Body>, ureq::Error>) -> Result<usize, Failure> {
        let unreachable = |error: ureq::Error| Failure {
            problem: format!("The API server of Kubernetes is unreachable: {error}."),
            remedy: Remedy::Reach("Check that network policies let this pod reach it.".to_owned()),
        };
        let mut response = response.map_err(unreachable)?;
        let text = response.body_mut().read_to_string().map_err(unreachable)?;
        let (status, body) = (response.status(), serde_json::from_str::<Value>(&text).ok());
        let field = |name: &str| body.as_ref()?.get(name);
        // Kubernetes leaves a zero out.
        let pods =
            field("spec").and_then(|spec| spec.get("replicas").map_or(Some(0), Value::as_u64));
        pods.filter(|_| status.is_success()).and_then(|it| usize::try_from(it).ok()).ok_or_else(|| {
            let message = field("message").and_then(Value::as_str).unwrap_or("the reply is no scale");
            Failure::new(format!("Kubernetes answered {status} for the StatefulSet {}: {message}.", self.name))
                .advise("Check that it exists, and that this pod's service account may get and patch statefulsets/scale.")
        })
    }
}

/// Kubernetes replaces the token, so it is read for each request.
fn bearer() -> Result<String, Failure> {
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
