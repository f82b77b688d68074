//! A new proxy takes over the listening sockets of a running one, so that no connection is refused in between. Both accept clients
//! until the new one can serve and says so. If it fails before that, the old one goes on.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use larder_server::system::log::{notice, warning};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

use super::crew::Crew;
use super::entrances::{Entrance, Inherited};

/// The kernel passes no more descriptors in one message.
const SOCKETS_MAX: usize = 253;
const PATIENCE: Duration = Duration::from_secs(30);

/// The proxy that this one replaces.
pub struct Predecessor(UnixStream);

impl Predecessor {
    /// Gets the sockets of the proxy that listens at `path`; `None` if none runs.
    pub fn ask(path: &Path) -> io::Result<Option<(Predecessor, Inherited)>> {
        use io::ErrorKind::{ConnectionRefused, NotFound};
        let stream = match UnixStream::connect(path) {
            Err(error) if matches!(error.kind(), NotFound | ConnectionRefused) => return Ok(None),
            connected => connected?,
        };
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
        let (mut control, mut text) = (RecvAncillaryBuffer::new(&mut space), vec![0; 64 << 10]);
        let received =
            recvmsg(&stream, &mut [IoSliceMut::new(&mut text)], &mut control, RecvFlags::empty())?;
        text.truncate(received.bytes);
        let mut sockets = Vec::new();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(own) = message {
                sockets.extend(own);
            }
        }
        let places = String::from_utf8_lossy(&text);
        Ok(Some((
            Predecessor(stream),
            places.split('\0').map(str::to_owned).zip(sockets).collect(),
        )))
    }

    /// Lets it drain and end.
    pub fn dismiss(mut self) {
        // One that has ended meanwhile needs nothing.
        let _ = self.0.write_all(b"!");
    }
}

/// Starts the thread that gives the sockets to a successor of the same user.
pub fn offer(path: &Path, entrances: Weak<Vec<Entrance>>, crew: Arc<Crew>) -> io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    // It gets its name only once it is private.
    let draft = path.with_extension(std::process::id().to_string());
    let listener = UnixListener::bind(&draft)?;
    std::fs::set_permissions(&draft, std::fs::Permissions::from_mode(0o600))?;
    std::fs::rename(&draft, path)?;
    let serve = move || {
        for successor in listener.incoming().map_while(Result::ok) {
            let Some(entrances) = entrances.upgrade() else { return };
            match hand_over(successor, &entrances) {
                Ok(()) => {
                    notice("A new proxy has taken over the ports.");
                    entrances.iter().for_each(|it| it.listener.own_file(false));
                    return crew.is_ending.store(true, Ordering::Relaxed);
                }
                Err(error) => warning(&format!("A new proxy has not taken over: {error}.")),
            }
        }
    };
    std::thread::Builder::new().name("succession".to_owned()).spawn(serve).map(drop)
}

fn hand_over(mut successor: UnixStream, entrances: &[Entrance]) -> io::Result<()> {
    let sockets: Vec<_> = entrances.iter().map(|it| it.listener.as_fd()).collect();
    let places: Vec<&str> = entrances.iter().map(|it| it.place.as_str()).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(&sockets)) {
        return Err(io::Error::other("this one has too many ports"));
    }
    let text = places.join("\0");
    sendmsg(&successor, &[IoSlice::new(text.as_bytes())], &mut control, SendFlags::empty())?;
    successor.set_read_timeout(Some(PATIENCE))?;
    successor.read_exact(&mut [0]).map_err(|_| io::Error::other("it has ended, or reaches no node"))
}
