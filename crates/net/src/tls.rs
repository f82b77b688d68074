//! TLS of a connection: what stands between its socket and its plain bytes. It must never know what those bytes mean.

mod certificate;
pub mod ciphers;
mod files;
pub mod formats;
pub mod leaf;
mod outgoing;
mod pem;
pub mod session_memory;
mod sessions;
mod trust;

use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendAncillaryBuffer};

use rustls::{AlertDescription, Connection, ServerConnection};

use crate::outcome::{ReadOutcome, WriteOutcome};
use crate::socket;

pub use certificate::{CertificateExpiry, CertificateField, names as certificate_names};
pub use files::{ClientCertificates, Expiries, KeyFile, TlsConfig, TlsFiles};
pub use outgoing::Trust;
pub use sessions::SessionLimits;

/// Bytes taken from a socket at once: a record of the greatest size.
const RECEIVED_MAX: usize = 17 * 1024;
/// Such reads at once from a peer that was refused.
const DISCARDED_MAX: usize = 8;
/// Plain bytes that are encrypted before the socket is tried.
const ENCRYPTED_MAX: usize = 64 * 1024;

/// What stands between a socket and its plain bytes.
pub(crate) struct TlsState {
    connection: Connection,
    /// Bytes from the socket, of which the first `fed` have been decrypted.
    received: Vec<u8>,
    fed: usize,
    /// Plain bytes that are encrypted, but have not all left: the caller still has them.
    taken: usize,
    /// The peer sends nothing more.
    ended: bool,
    /// Why nothing more can be decrypted; told once all that came before is read.
    broken: Option<rustls::Error>,
    /// This side has ended a handshake that failed: what still comes is thrown away.
    refused: bool,
}

impl TlsState {
    /// For a client that was accepted.
    pub(crate) fn of_client(config: &TlsConfig) -> io::Result<TlsState> {
        let connection = ServerConnection::new(config.clients()?);
        Ok(TlsState::new(connection.map_err(io::Error::other)?.into()))
    }

    /// For another server that was accepted: it has to show a certificate, whatever clients may do.
    pub(crate) fn of_server(config: &TlsConfig) -> io::Result<TlsState> {
        let connection = ServerConnection::new(config.servers()?);
        Ok(TlsState::new(connection.map_err(io::Error::other)?.into()))
    }

    /// For a connection that this side has made.
    pub(crate) fn to_server(config: &TlsConfig, peer: IpAddr) -> io::Result<TlsState> {
        Ok(TlsState::new(config.begin(&peer.to_string())?.into()))
    }

    fn new(connection: Connection) -> TlsState {
        let (received, fed, taken) = (Vec::new(), 0, 0);
        let (ended, broken, refused) = (false, None, false);
        TlsState { connection, received, fed, taken, ended, broken, refused }
    }

    /// What the certificate that the peer has shown says there; nothing if it has shown none.
    pub(crate) fn names(&self, field: CertificateField) -> Option<Vec<String>> {
        let shown = self.connection.peer_certificates().and_then(<[_]>::first);
        shown.map(|shown| certificate::names(shown, field))
    }

    /// Whether the peer's certificate lists this host name or IP address.
    pub(crate) fn is_issued_for(&self, host: &str) -> bool {
        let shown = self.connection.peer_certificates().and_then(<[_]>::first);
        shown.is_some_and(|shown| outgoing::lists_name(shown, host))
    }

    /// Bytes that are encrypted and may not have been sent.
    pub(crate) fn buffered_output(&self) -> usize {
        self.taken
    }

    pub(crate) fn holds_output(&self) -> bool {
        self.connection.wants_write()
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether the next read has something to tell though the socket may be empty.
    pub(crate) fn holds_input(&mut self) -> bool {
        self.ended
            || self.broken.is_some() && !self.refused
            || self.fed < self.received.len()
            || self.connection.reader().fill_buf().is_ok_and(|left| !left.is_empty())
    }

    /// Goes on with the handshake by what has come, and no further: plain bytes behind it stay for the next read.
    pub(crate) fn shake(&mut self, fd: &OwnedFd) -> ReadOutcome {
        while self.is_handshaking() && !self.ended && self.broken.is_none() {
            if let Err(error) = self.flush(fd) {
                return ReadOutcome::Failed(error);
            }
            if self.fed == self.received.len() {
                match self.receive(fd) {
                    Ok(0) if !self.ended => {
                        self.drop_used_input();
                        return ReadOutcome::WouldBlock;
                    }
                    Ok(_) => {}
                    Err(error) => return ReadOutcome::Failed(error),
                }
            }
            self.decrypt();
        }
        self.drop_used_input();
        // The last word of the handshake is this side's, or why there is none. A peer without TLS could take an alert for a reply.
        let flushed =
            if self.broken.as_ref().is_some_and(is_plain) { Ok(true) } else { self.flush(fd) };
        match (&self.broken, flushed) {
            (Some(error), _) => ReadOutcome::Failed(explain(error)),
            (None, Err(error)) => ReadOutcome::Failed(error),
            (None, Ok(_)) if self.is_handshaking() => ReadOutcome::Closed,
            (None, Ok(_)) => ReadOutcome::WouldBlock,
        }
    }

    /// Ends this side of a handshake that has failed, so that the peer reads why: with TLS 1.3 it sends its first request before
    /// that, and a socket that is closed over unread bytes has the peer's next write fail first. Whether there is an end of the
    /// peer to wait for.
    pub(crate) fn refuse(&mut self, fd: &OwnedFd) -> bool {
        if self.broken.as_ref().is_none_or(is_plain) {
            return false;
        }
        self.refused = rustix::net::shutdown(fd, rustix::net::Shutdown::Write).is_ok();
        self.refused && matches!(self.discard(fd), ReadOutcome::WouldBlock)
    }

    /// Throws away what has come. A peer that sends on and on has had its time.
    fn discard(&mut self, fd: &OwnedFd) -> ReadOutcome {
        for _ in 0..DISCARDED_MAX {
            match self.receive(fd) {
                Ok(0) if self.ended => return ReadOutcome::Closed,
                Ok(0) => {
                    (self.received, self.fed) = (Vec::new(), 0);
                    return ReadOutcome::WouldBlock;
                }
                Ok(_) => {}
                Err(error) => return ReadOutcome::Failed(error),
            }
        }
        ReadOutcome::Closed
    }

    /// Reads until the buffer is full or the socket empty, since the event loop tells of new bytes only.
    pub(crate) fn read(&mut self, fd: &OwnedFd, buffer: &mut [u8]) -> ReadOutcome {
        if self.refused {
            return self.discard(fd);
        }
        let (mut filled, mut is_drained) = (0, false);
        loop {
            // Nothing there is an error to rustls; what is wrong with the connection is in `broken`.
            let room = buffer.get_mut(filled..).unwrap_or_default();
            let count = self.connection.reader().read(room).unwrap_or(0);
            filled += count;
            if filled == buffer.len() {
                break;
            }
            if count > 0 {
                continue;
            }
            if self.ended || self.broken.is_some() {
                break;
            }
            if self.fed == self.received.len() {
                if is_drained {
                    break;
                }
                match self.receive(fd) {
                    Ok(count) => is_drained = count < RECEIVED_MAX,
                    Err(_) if filled > 0 => break,
                    Err(error) => return ReadOutcome::Failed(error),
                }
            }
            self.decrypt();
        }
        self.drop_used_input();
        if self.connection.wants_write() && !self.broken.as_ref().is_some_and(is_plain) {
            // Answers of the handshake, or why it failed. A socket that is broken shows that by itself. A client that does
            // not speak TLS gets nothing, which it might take for a reply.
            let _ = self.flush(fd);
        }
        match &self.broken {
            _ if filled > 0 => ReadOutcome::Bytes(filled),
            Some(error) => ReadOutcome::Failed(explain(error)),
            None if self.ended => ReadOutcome::Closed,
            None => ReadOutcome::WouldBlock,
        }
    }

    /// An idle connection holds no buffer.
    fn drop_used_input(&mut self) {
        if self.fed == self.received.len() {
            (self.received, self.fed) = (Vec::new(), 0);
        }
    }

    /// Takes what the socket has, at most `RECEIVED_MAX` bytes.
    fn receive(&mut self, fd: &OwnedFd) -> io::Result<usize> {
        self.received.clear();
        self.received.reserve_exact(RECEIVED_MAX);
        self.fed = 0;
        let room = rustix::buffer::spare_capacity(&mut self.received);
        match rustix::net::recv(fd, room, RecvFlags::empty()) {
            Ok((_, 0)) => {
                self.ended = true;
                Ok(0)
            }
            Ok((_, count)) => Ok(count),
            Err(Errno::AGAIN | Errno::INTR) => Ok(0),
            Err(error) => Err(error.into()),
        }
    }

    /// Decrypts some of what was received. All of its plain bytes have to be read before the next call.
    fn decrypt(&mut self) {
        let mut rest = self.received.get(self.fed..).unwrap_or(&[]);
        if rest.is_empty() {
            return;
        }
        match self.connection.read_tls(&mut rest) {
            // The peer has said that this is the end: whatever follows is nobody's.
            Ok(0) => {
                self.ended = true;
                self.fed = self.received.len();
            }
            Ok(count) => self.fed += count,
            Err(error) => self.broken = Some(rustls::Error::General(error.to_string())),
        }
        match self.connection.process_new_packets() {
            Ok(state) => self.ended |= state.peer_has_closed(),
            Err(error) => self.broken = Some(error),
        }
    }

    /// Encrypts and sends as much as the socket takes. Bytes count as written once all that they became has left: the
    /// caller keeps the rest, gives it again when there is room, and so need not know that it is encrypted already.
    pub(crate) fn write(&mut self, fd: &OwnedFd, bytes: &[u8]) -> WriteOutcome {
        let mut written = 0;
        loop {
            match self.flush(fd) {
                Ok(true) => {
                    // The caller may give fewer bytes than last time.
                    let known = self.taken.min(bytes.len() - written);
                    self.taken -= known;
                    written += known;
                }
                Ok(false) => return WriteOutcome::Bytes(written),
                Err(error) => return WriteOutcome::Failed(error),
            }
            let rest = bytes.get(written..).unwrap_or(&[]);
            if rest.is_empty() {
                return WriteOutcome::Bytes(written);
            }
            let next = rest.get(..ENCRYPTED_MAX).unwrap_or(rest);
            match self.connection.writer().write(next) {
                Ok(0) => return WriteOutcome::Bytes(written),
                Ok(count) => self.taken = count,
                Err(error) => return WriteOutcome::Failed(error),
            }
        }
    }

    /// Sends what is encrypted; whether all of it has left.
    fn flush(&mut self, fd: &OwnedFd) -> io::Result<bool> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut Socket(fd)) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Tells the peer that this is the end, and not somebody who cut the connection, if there is room for that.
    pub(crate) fn close(&mut self, fd: &OwnedFd) {
        if self.broken.is_none() {
            self.connection.send_close_notify();
            let _ = self.flush(fd);
        }
    }
}

/// Says what the usual mistake is.
pub fn explain(error: &rustls::Error) -> io::Error {
    let text = match error {
        error if is_plain(error) => "it does not speak TLS".to_owned(),
        rustls::Error::InvalidCertificate(reason) => {
            format!("its certificate is not accepted: {}", trust::explain(reason))
        }
        rustls::Error::NoCertificatesPresented => "it shows no certificate".to_owned(),
        rustls::Error::AlertReceived(alert) => refusal(*alert),
        error => error.to_string(),
    };
    io::Error::new(ErrorKind::InvalidData, text)
}

/// What the other side's alert means for who reads this.
fn refusal(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateRequired => {
            "it wants a certificate, and none was shown".to_owned()
        }
        AlertDescription::UnknownCA => {
            "it does not know the authority of the certificate that was shown".to_owned()
        }
        AlertDescription::DecryptError => {
            "the certificate that was shown has no good signature; is it of another authority?"
                .to_owned()
        }
        alert => format!("it refuses with the alert {alert:?}"),
    }
}

/// Whether what came is no TLS at all.
fn is_plain(error: &rustls::Error) -> bool {
    *error == rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)
}

/// The socket as rustls writes to it.
struct Socket<'f>(&'f OwnedFd);

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let sent =
            rustix::net::sendmsg(self.0, parts, &mut SendAncillaryBuffer::default(), socket::SEND);
        match sent {
            // To rustls an interruption would be an error.
            Err(Errno::AGAIN | Errno::INTR) => Err(ErrorKind::WouldBlock.into()),
            sent => Ok(sent?),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod openssl_tests;
#[cfg(test)]
mod tests;
