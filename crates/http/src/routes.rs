//! The paths of the HTTP port and their responses. Nothing here changes the server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use larder_diagnostics::timeline::{Event, STANDSTILL_MS_MIN};
use tokio::sync::Semaphore;

use crate::access::{self, Admitted, Origin, Refusal};
use crate::headers::parse_host;
use crate::host::{Duty, Host, Proof};
use crate::keys::{Browser, Problem};
use crate::status::{self, Pools};
use crate::{metrics, page};

type Response = hyper::Response<Full<Bytes>>;
/// The type and the text of a document, or a status with its reason.
type Answer = Result<(&'static str, String), (StatusCode, String)>;

const JSON: &str = "application/json";

/// The page's own requests have this header. A challenge would open the browser's dialog, which cannot say why a login failed.
const FROM_PAGE: &str = "x-requested-with";

/// Requests of one kind that read the server at the same time. The others wait.
const READERS_MAX: usize = 2;

/// Between two requests, the port holds at most so much memory, and so much more for each connection.
const IDLE_BYTES_MAX: usize = 256 << 10;
const CONNECTION_BYTES_MAX: usize = 96 << 10;

/// Headers of every response. The page may load its own files and nothing else, and no string can become markup.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

/// What all connections share.
pub struct Site {
    /// The server.
    pub host: Arc<dyn Host>,
    /// Whether all listening sockets are on loopback addresses.
    pub is_loopback_only: AtomicBool,
    scrapes: Arc<Semaphore>,
    browsers: Arc<Semaphore>,
    surveys: Arc<Semaphore>,
    pools: Arc<Pools>,
    /// Each request that reads the server has a clone until its response is sent.
    requests: Arc<()>,
}

/// The body of a response, which keeps its request counted.
struct Unsent {
    bytes: Bytes,
    _request: Arc<()>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Site {
    /// The site of a server.
    pub fn new(host: Arc<dyn Host>) -> Site {
        let [scrapes, browsers, surveys] =
            [READERS_MAX; 3].map(|count| Arc::new(Semaphore::new(count)));
        Site {
            host: Arc::clone(&host),
            is_loopback_only: AtomicBool::new(false),
            scrapes,
            browsers,
            surveys,
            pools: Arc::new(Pools::new(host.thread_start())),
            requests: Arc::default(),
        }
    }

    /// Keeps the timeline up to date and closes idle connections to other nodes. To be called several times a second. This thread
    /// waits for nothing, so a call that is `late` shows that the whole process has not run.
    pub fn tick(&self, late: Duration) {
        let late_ms = u64::try_from(late.as_millis()).unwrap_or(u64::MAX);
        let (topology, silence, now_ms) =
            (self.host.topology(), self.host.silence(), unix_time_ms());
        self.host.update_timeline(&mut |timeline| {
            if late_ms >= STANDSTILL_MS_MIN {
                timeline.add(Event::standstill("The process of node", late_ms), now_ms);
            }
            timeline.observe(topology.clone(), &silence, now_ms);
        });
        self.pools.expire();
    }

    /// Tells the server how much memory the port can hold, which is little unless somebody is looking.
    pub fn bound_memory(&self, connections: usize) {
        if Arc::strong_count(&self.requests) == 1 && self.pools.is_empty() {
            self.host.bound_memory(IDLE_BYTES_MAX + connections * CONNECTION_BYTES_MAX);
        }
    }

    /// Runs work that may block on a helper thread, so that probes are answered meanwhile.
    async fn read(
        &self,
        readers: &Arc<Semaphore>,
        work: impl FnOnce() -> Answer + Send + 'static,
    ) -> Response {
        // The thread holds the permit, because the work goes on when the client disconnects.
        let permit = Arc::clone(readers).acquire_owned().await;
        let request = Arc::clone(&self.requests);
        self.host.bound_memory(usize::MAX);
        let work = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work().map(|(content_type, body)| {
                let body = Bytes::from_owner(Unsent { bytes: body.into(), _request: request });
                respond(StatusCode::OK, content_type, body)
            })
        });
        let answer = work.await.unwrap_or_else(|_| Err(failure()));
        answer.unwrap_or_else(|(status, reason)| text(status, &reason))
    }

    /// Answers a request. Its body is never read.
    pub async fn answer(&self, origin: &Origin, request: &Parts) -> Response {
        let mut response = self.route(origin, request).await.unwrap_or_else(refuse);
        if request.headers.contains_key(FROM_PAGE) {
            response.headers_mut().remove(header::WWW_AUTHENTICATE);
        }
        for (name, value) in HEADERS {
            set(&mut response, HeaderName::from_static(name), value);
        }
        response
    }

    async fn route(&self, origin: &Origin, request: &Parts) -> Result<Response, Refusal> {
        if request.method != Method::GET && request.method != Method::HEAD {
            let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "This port is read-only.");
            set(&mut response, header::ALLOW, "GET, HEAD");
            return Ok(response);
        }
        let path = request.uri.path();
        if let "/healthz" | "/readyz" = path {
            access::admit_probe(&*self.host, origin, &request.headers)?;
            let readiness = match (path, request.uri.query()) {
                ("/healthz", _) => self.host.liveness(),
                (_, Some("forwarding")) => self.host.readiness(Duty::Forwarding),
                (_, Some("member")) => self.host.readiness(Duty::Member),
                (_, Some("primary")) => self.host.readiness(Duty::Primary),
                (_, query) => {
                    let zone = query.and_then(|it| it.strip_prefix("zone="));
                    self.host.readiness(zone.map_or(Duty::Data, Duty::Zone))
                }
            };
            return Ok(match readiness {
                Ok(()) => text(StatusCode::OK, "ok"),
                Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, reason),
            });
        }
        if let Some((content_type, content)) = page::file(path).filter(|_| is_for_page(request))
            && access::admit_file(&*self.host, origin, &request.headers).is_ok()
        {
            return Ok(respond(StatusCode::OK, content_type, content.into()));
        }
        let admitted = match access::admit(&*self.host, origin, &request.headers) {
            // Only a person's first visit is redirected. A scraper would go on sending its password in plain text.
            Err(Refusal::NeedsTls) if path == "/" => return redirect_to_tls(request),
            result => result?,
        };
        admitted.require("INFO")?;
        let host = Arc::clone(&self.host);
        Ok(match path {
            "/metrics" => {
                let scrape = move || {
                    let mut samples = admitted.viewer.samples();
                    let info = status::local::own_info(&*admitted.viewer);
                    samples.push(metrics::unevictable_ratio(&info));
                    samples.extend(metrics::data_room(&info));
                    let layout =
                        status::local::layout_with_own_state(&*host, &*admitted.viewer, &info);
                    samples.extend(layout.iter().flat_map(metrics::of_layout));
                    found(metrics::CONTENT_TYPE, metrics::encode(samples).ok())
                };
                self.read(&self.scrapes, scrape).await
            }
            "/api/status" | "/api/history" => {
                let (pools, local) = (Arc::clone(&self.pools), origin.local.ip());
                let is_status = path == "/api/status";
                // The timeline must not lag behind the verdict beside it.
                self.tick(Duration::ZERO);
                let survey = move || {
                    let request = status::Request { admitted, local, time_ms: unix_time_ms() };
                    let body = match is_status {
                        true => status::read(&*host, &pools, &request),
                        false => status::charts::read(&*host, &pools, &request),
                    };
                    found(JSON, body)
                };
                self.read(&self.surveys, survey).await
            }
            "/api/keys" | "/api/key" | "/api/why" => self.browse(origin, request, admitted).await?,
            // A browser asks for a password only after a 401, which an open default user never gets on other paths.
            "/login" if admitted.viewer.proof() != Proof::Password => refuse(Refusal::NeedsLogin),
            "/login" => {
                let mut response = text(StatusCode::SEE_OTHER, "Logged in.");
                set(&mut response, header::LOCATION, "./");
                response
            }
            _ => match page::file(path) {
                Some((content_type, content)) => {
                    respond(StatusCode::OK, content_type, content.into())
                }
                None => {
                    text(StatusCode::NOT_FOUND, "Not found. Try /, /metrics, /healthz or /readyz.")
                }
            },
        })
    }

    /// An operator may have opened this port for probes and metrics to a whole network without a password.
    async fn browse(
        &self,
        origin: &Origin,
        request: &Parts,
        admitted: Admitted,
    ) -> Result<Response, Refusal> {
        let local = origin.local.ip().to_canonical();
        let is_private = self.is_loopback_only.load(Ordering::Relaxed) && local.is_loopback();
        if admitted.viewer.proof() != Proof::Password && !is_private {
            return Err(Refusal::KeysNeedPassword);
        }
        let (host, uri) = (Arc::clone(&self.host), request.uri.clone());
        let browse = move || {
            let browser = Browser::new(&*host, &admitted, local, uri.query().unwrap_or_default());
            let answer = browser.and_then(|it| match uri.path() {
                "/api/key" => it.key(),
                "/api/why" => it.why(),
                _ => it.search(),
            });
            match answer {
                Ok(body) => found(JSON, Some(body)),
                Err(Problem::Request(reason)) => Err((StatusCode::BAD_REQUEST, reason)),
                Err(Problem::Permission(reason)) => Err((StatusCode::FORBIDDEN, reason)),
                Err(Problem::Node(reason) | Problem::TooLarge(reason)) => {
                    Err((StatusCode::BAD_GATEWAY, reason))
                }
            }
        };
        Ok(self.read(&self.browsers, browse).await)
    }
}

/// Whether a browser loads the page or one of its files. A script that asks for `/` still learns whether its login works.
fn is_for_page(request: &Parts) -> bool {
    let accepted = request.headers.get(header::ACCEPT).and_then(|it| it.to_str().ok());
    request.uri.path() != "/" || accepted.is_some_and(|types| types.contains("text/html"))
}

fn unix_time_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn found(content_type: &'static str, body: Option<String>) -> Answer {
    body.map(|body| (content_type, body)).ok_or_else(failure)
}

fn failure() -> (StatusCode, String) {
    (StatusCode::INTERNAL_SERVER_ERROR, "Reading the server failed.".to_owned())
}

fn redirect_to_tls(request: &Parts) -> Result<Response, Refusal> {
    let host = request.headers.get(header::HOST).map(HeaderValue::as_bytes);
    let host = host.filter(|host| parse_host(host).is_some()).ok_or(Refusal::NeedsTls)?;
    let location = HeaderValue::from_bytes(&[b"https://", host, b"/"].concat());
    let mut response = text(StatusCode::TEMPORARY_REDIRECT, "Use https://.");
    response.headers_mut().insert(header::LOCATION, location.map_err(|_| Refusal::NeedsTls)?);
    Ok(response)
}

fn refuse(refusal: Refusal) -> Response {
    let reason = match refusal {
        Refusal::NeedsLogin => {
            return challenge(
                "Log in as a user who may run INFO. With requirepass, the user is 'default'.",
            );
        }
        Refusal::WrongLogin => {
            return challenge("The user name or the password is wrong, or the user is disabled.");
        }
        Refusal::NoLoginsYet => {
            let reason = "This node cannot check logins until it has the cluster's settings.";
            return text(StatusCode::SERVICE_UNAVAILABLE, reason);
        }
        Refusal::ProtectedMode => {
            "Larder is running in protected mode: no password is set, so connections from your address \
             are refused. Set requirepass, or protected-mode no."
        }
        Refusal::NeedsTls => "This server accepts clients only over TLS. Use https://.",
        Refusal::ForeignHost => {
            "The Host header does not name this node. Set a password, or add the name to http-allowed-hosts."
        }
        Refusal::KeysNeedPassword => {
            "Keys and values need a login with a password, because this port listens on other addresses than loopback. \
             Set requirepass, or log in as a user who has a password."
        }
        Refusal::NeedsRight(command) => &format!(
            "This user has no permission to run {command}. Add the rule +{}, or use another login.",
            command.to_lowercase()
        ),
    };
    text(StatusCode::FORBIDDEN, reason)
}

fn challenge(reason: &str) -> Response {
    let mut response = text(StatusCode::UNAUTHORIZED, reason);
    set(&mut response, header::WWW_AUTHENTICATE, "Basic realm=\"Larder\", charset=\"UTF-8\"");
    response
}

fn text(status: StatusCode, line: &str) -> Response {
    respond(status, "text/plain; charset=utf-8", format!("{line}\n").into())
}

fn respond(status: StatusCode, content_type: &'static str, body: Bytes) -> Response {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    set(&mut response, header::CONTENT_TYPE, content_type);
    response
}

fn set(response: &mut Response, name: HeaderName, value: &'static str) {
    response.headers_mut().insert(name, HeaderValue::from_static(value));
}
