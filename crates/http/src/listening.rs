//! The thread of the HTTP port: it accepts a bounded number of connections, and speaks TLS and HTTP/1.1 on them.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use crate::access::Origin;
use crate::host::Host;
use crate::routes::Site;

/// The most open connections. One more closes an older one, so idle connections cannot keep a probe out.
const CONNECTIONS_MAX: usize = 64;
/// The most bytes of a request's line and headers. Cookies of other services on the same host arrive here, too.
const HEAD_BYTES_MAX: usize = 32 * 1024;
/// The time for the TLS handshake, and for the head of each request.
const PATIENCE: Duration = Duration::from_secs(20);
/// The time between two checks of the server's state.
pub(crate) const TICK: Duration = Duration::from_millis(500);
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// Opens the port and starts its thread, which runs until the process exits.
///
/// # Errors
/// The port cannot be opened, or the system has no thread or descriptor left.
pub fn start(host: Arc<dyn Host>) -> Result<(), String> {
    let failed = |error: io::Error| format!("Cannot start the HTTP port: {error}");
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let thread_start = host.thread_start();
    runtime.thread_name("http-read").on_thread_start(thread_start);
    let runtime = runtime.enable_io().enable_time().build();
    let runtime = runtime.map_err(failed)?;
    let listeners = {
        let _context = runtime.enter();
        Listeners::open(&*host)?
    };
    let run = move || {
        thread_start();
        runtime.block_on(serve(Arc::new(Site::new(host)), listeners));
    };
    std::thread::Builder::new().name("http".to_owned()).spawn(run).map(drop).map_err(failed)
}

async fn serve(site: Arc<Site>, mut listeners: Listeners) {
    let (mut connections, mut ticked) = (Connections::default(), Instant::now());
    loop {
        site.is_loopback_only.store(listeners.is_loopback_only, Ordering::Relaxed);
        // On average, a standstill begins halfway between two ticks.
        site.tick(
            std::mem::replace(&mut ticked, Instant::now()).elapsed().saturating_sub(TICK / 2),
        );
        site.bound_memory(connections.open());
        let next_tick = Instant::now() + TICK;
        while Instant::now() < next_tick
            && let Ok(accepted) = timeout_at(next_tick, listeners.accept()).await
        {
            match accepted {
                Ok(stream) => {
                    let is_used = Arc::new(AtomicBool::new(false));
                    let task = serve_connection(Arc::clone(&site), stream, Arc::clone(&is_used));
                    connections.add(is_used, task);
                }
                // Without a free descriptor, the next attempt would fail at once.
                Err(_) => sleep(TICK).await,
            }
            // A burst must not close connections before they have had a chance to send their request.
            tokio::task::yield_now().await;
        }
        listeners.follow_bind(&*site.host);
    }
}

/// The listening sockets.
struct Listeners {
    /// The addresses that they were opened for.
    bind: Vec<String>,
    sockets: Vec<TcpListener>,
    is_loopback_only: bool,
    /// Why the last attempt to open them failed.
    failure: Option<String>,
}

impl Listeners {
    fn open(host: &dyn Host) -> Result<Listeners, String> {
        let bind = host.bind();
        let sockets: io::Result<Vec<_>> =
            host.listen()?.into_iter().map(TcpListener::from_std).collect();
        let sockets = sockets.map_err(|error| format!("Cannot watch the HTTP port: {error}"))?;
        let is_loopback = |socket: &TcpListener| {
            socket.local_addr().is_ok_and(|it| it.ip().to_canonical().is_loopback())
        };
        let is_loopback_only = sockets.iter().all(is_loopback);
        Ok(Listeners { bind, sockets, is_loopback_only, failure: None })
    }

    /// Moves to new addresses after CONFIG SET. The old ones are closed even if that fails: the operator wants them closed.
    fn follow_bind(&mut self, host: &dyn Host) {
        if self.failure.is_none() && self.bind == host.bind() {
            return;
        }
        self.sockets.clear();
        match Listeners::open(host) {
            Ok(listeners) => *self = listeners,
            Err(reason) if self.failure.as_ref() == Some(&reason) => {}
            Err(reason) => {
                host.warn(&format!("{reason}. The HTTP port stays closed until that works."));
                self.failure = Some(reason);
            }
        }
    }

    async fn accept(&mut self) -> io::Result<TcpStream> {
        // Each address gets its turn to be asked first.
        let by = self.sockets.len().min(1);
        self.sockets.rotate_left(by);
        std::future::poll_fn(|context| {
            let mut polls = self.sockets.iter().map(|socket| socket.poll_accept(context));
            polls.find(Poll::is_ready).unwrap_or(Poll::Pending).map_ok(|(stream, _)| stream)
        })
        .await
    }
}

/// The open connections, oldest first, each with whether it has had a successful request.
#[derive(Default)]
pub(crate) struct Connections(VecDeque<(AbortHandle, Arc<AtomicBool>)>);

impl Connections {
    fn open(&self) -> usize {
        self.0.iter().filter(|(task, _)| !task.is_finished()).count()
    }

    pub(crate) fn add(
        &mut self,
        is_used: Arc<AtomicBool>,
        task: impl Future<Output = io::Result<()>> + Send + 'static,
    ) {
        self.0.retain(|(task, _)| !task.is_finished());
        if self.0.len() >= CONNECTIONS_MAX {
            let unused = self.0.iter().position(|(_, is_used)| !is_used.load(Ordering::Relaxed));
            // Young connections may be about to send their request, so an old one goes even if it was used.
            let oldest = unused.filter(|at| *at < CONNECTIONS_MAX / 2).unwrap_or(0);
            if let Some((task, _)) = self.0.remove(oldest) {
                task.abort();
            }
        }
        self.0.push_back((tokio::spawn(task).abort_handle(), is_used));
    }
}

/// Any error only ends the connection.
async fn serve_connection(
    site: Arc<Site>,
    stream: TcpStream,
    is_used: Arc<AtomicBool>,
) -> io::Result<()> {
    let (peer, local) = (stream.peer_addr()?, stream.local_addr()?);
    stream.set_nodelay(true)?;
    let mut first = [0];
    timeout(PATIENCE, stream.peek(&mut first)).await??;
    match site.host.policy().tls.filter(|_| first == [TLS_HANDSHAKE]) {
        Some(config) => {
            let stream = timeout(PATIENCE, TlsAcceptor::from(config).accept(stream)).await??;
            let certificate =
                stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
            let origin = Origin { peer, local, is_tls: true, certificate };
            answer_requests(&site, Box::new(stream), &origin, &is_used).await
        }
        None => {
            let origin = Origin { peer, local, is_tls: false, certificate: None };
            answer_requests(&site, Box::new(stream), &origin, &is_used).await
        }
    }
}

/// A plain or encrypted stream. As a trait object, it spares a second copy of the HTTP server in the program.
trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

async fn answer_requests(
    site: &Site,
    stream: Box<dyn Transport>,
    origin: &Origin,
    is_used: &AtomicBool,
) -> io::Result<()> {
    let service = service_fn(|request| async move {
        let response = site.answer(origin, &request.into_parts().0).await;
        is_used.fetch_or(response.status().is_success(), Ordering::Relaxed);
        Ok::<_, Infallible>(response)
    });
    builder().serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}

pub(crate) fn builder() -> http1::Builder {
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(PATIENCE).max_buf_size(HEAD_BYTES_MAX);
    // A client may shut down its sending side after the request, as `nc` does.
    server.half_close(true);
    server
}
