//! Shows the refusals of a watch as Kubernetes events of its own pod, where an operator looks when Helm times out. It must never
//! keep the watch from going on.

use std::time::{Duration, Instant};

use serde_json::json;

use super::stateful_set::{TIMEOUT, bearer, find_api};
use crate::operation::Failure;

/// The chart sets these to the name and the UID of the pod.
const POD_VARIABLES: [&str; 2] = ["LARDER_POD_NAME", "LARDER_POD_UID"];
/// Kubernetes deletes an event after an hour, so a lasting refusal is reported again.
const REPEAT: Duration = Duration::from_secs(15 * 60);
/// The longest message that Kubernetes accepts.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The events of the pod that runs this process.
pub struct Events {
    name: String,
    uid: String,
    /// The last message, and when it was sent.
    sent: Option<(String, Instant)>,
}

impl Events {
    /// `None` unless the environment names a pod.
    #[must_use]
    pub fn of_own_pod() -> Option<Events> {
        let [name, uid] = POD_VARIABLES.map(|it| std::env::var(it).ok());
        Some(Events { name: name?, uid: uid?, sent: None })
    }

    /// Reports a refusal, unless the same one was reported a short while ago.
    ///
    /// # Errors
    /// Kubernetes does not take the event. The next attempt follows after the usual pause.
    pub fn report(&mut self, refusal: &Failure) -> Result<(), Failure> {
        let mut message = format!("{refusal} {}", refusal.advice());
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        if self.sent.as_ref().is_some_and(|(last, at)| *last == message && at.elapsed() < REPEAT) {
            return Ok(());
        }
        self.sent = Some((message.clone(), Instant::now()));
        let (server, namespace, agent) = find_api(TIMEOUT)?;
        let now = jiff::Timestamp::from_millisecond(crate::backup::now().0).unwrap_or_default();
        let now = format!("{now:.0}");
        let event = json!({
            "metadata": { "generateName": format!("{}-", self.name) },
            "involvedObject": { "apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": self.name, "uid": self.uid },
            "type": "Warning", "reason": "ChangeRefused", "message": message, "source": { "component": "larder" },
            "count": 1, "firstTimestamp": now, "lastTimestamp": now,
        });
        let request = agent.post(format!("https://{server}/api/v1/namespaces/{namespace}/events"));
        let request =
            request.header("Authorization", bearer()?).header("Content-Type", "application/json");
        let reason = match request.send(event.to_string()) {
            Ok(response) if response.status().is_success() => return Ok(()),
            Ok(response) => response.status().to_string(),
            Err(error) => error.to_string(),
        };
        Err(Failure::new(format!(
            "Kubernetes did not take the event about this refusal: {reason}."
        ))
        .advise("Check that this pod's service account may create events."))
    }
}
