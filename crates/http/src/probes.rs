//! An HTTP port with only probes and metrics, for a program that is no server. It needs no login, so it must show nothing secret.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

use crate::listening::{self, Connections};
use crate::metrics::{self, Sample};

/// What such a program says about itself.
pub trait Subject: Send + Sync {
    /// The answer to `/healthz`.
    ///
    /// # Errors
    /// Why it needs a restart.
    fn liveness(&self) -> Result<(), &'static str>;

    /// The answer to `/readyz`.
    ///
    /// # Errors
    /// Why it cannot serve.
    fn readiness(&self) -> Result<(), &'static str>;

    /// The answer to `/metrics`. The names are complete, but for a counter's `_total`.
    fn samples(&self) -> Vec<Sample>;
}

/// Starts the thread that serves a non-blocking listener until the process exits.
///
/// # Errors
/// The system has no thread or descriptor left.
pub fn start(listener: std::net::TcpListener, subject: Arc<dyn Subject>) -> io::Result<()> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
    let listener = runtime.block_on(async { TcpListener::from_std(listener) })?;
    let serve = async move {
        let mut connections = Connections::default();
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let subject = Arc::clone(&subject);
                    connections.add(Arc::new(AtomicBool::new(false)), answer(stream, subject));
                }
                Err(_) => tokio::time::sleep(listening::TICK).await,
            }
            tokio::task::yield_now().await;
        }
    };
    std::thread::Builder::new().name("http".to_owned()).spawn(move || runtime.block_on(serve))?;
    Ok(())
}

async fn answer(stream: TcpStream, subject: Arc<dyn Subject>) -> io::Result<()> {
    let service = service_fn(|request| {
        std::future::ready(Ok::<_, Infallible>(respond(request.uri().path(), &*subject)))
    });
    let connection = listening::builder().serve_connection(TokioIo::new(stream), service);
    connection.await.map_err(io::Error::other)
}

fn respond(path: &str, subject: &dyn Subject) -> Response<Full<Bytes>> {
    const TEXT: &str = "text/plain; charset=utf-8";
    let probe = |verdict: Result<(), &str>| match verdict {
        Ok(()) => (StatusCode::OK, TEXT, "OK\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{reason}\n")),
    };
    let (status, kind, body) = match path {
        "/healthz" => probe(subject.liveness()),
        "/readyz" => probe(subject.readiness()),
        "/metrics" => match metrics::encode_plain(&subject.samples()) {
            Ok(text) => (StatusCode::OK, metrics::CONTENT_TYPE, text),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, TEXT, error.to_string()),
        },
        _ => (StatusCode::NOT_FOUND, TEXT, "Ask for /healthz, /readyz or /metrics.\n".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
