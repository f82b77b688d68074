//! The terminal while `larder top` runs: keys come one by one, the screen is another one, and both are as before at the end.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};

/// Another screen buffer without a cursor or line wrap; and back. It is left empty: after a change of size some terminals mix its
/// lines into those of the first one.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[H\x1b[2J\x1b[?7h\x1b[?25h\x1b[?1049l";

/// See the head of this file. Dropping it restores the terminal.
pub struct Terminal {
    before: Termios,
}

/// What the user did.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// `q`, Ctrl-C, Ctrl-D, or the terminal is gone.
    Quit,
    /// A signal came, such as that of a new size.
    Signal,
    /// Nothing happened in the given time.
    TimeOver,
}

impl Terminal {
    /// Whether both input and output are a terminal.
    pub fn is_present() -> bool {
        io::stdin().is_terminal() && io::stdout().is_terminal()
    }

    /// Takes the terminal over; `None` if input or output is something else.
    ///
    /// # Errors
    /// The terminal refuses.
    pub fn take() -> io::Result<Option<Terminal>> {
        if !Terminal::is_present() {
            return Ok(None);
        }
        crate::broken::restore_terminal(LEAVE);
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        // Without signals from keys Ctrl-C comes as a key, and Ctrl-Z cannot leave a half-restored terminal behind.
        raw.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
        raw.special_codes[SpecialCodeIndex::VMIN] = 1;
        raw.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(io::stdin(), OptionalActions::Flush, &raw)?;
        let terminal = Terminal { before };
        print(ENTER)?;
        Ok(Some(terminal))
    }

    /// Columns and rows.
    pub fn size(&self) -> (usize, usize) {
        let size =
            tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
        size.map_or((80, 24), |size| (usize::from(size.ws_col), usize::from(size.ws_row)))
    }

    /// Replaces what is shown, without clearing first: that would flicker.
    ///
    /// # Errors
    /// The terminal is gone.
    pub fn show(&self, lines: &[String]) -> io::Result<()> {
        // Erased before it is written: behind a line of full width that would take its last character.
        let (last, others) = lines.split_last().map_or(("", &[][..]), |(last, all)| (last, all));
        let others: String = others.iter().map(|line| format!("\x1b[K{line}\r\n")).collect();
        print(&format!("\x1b[H{others}\x1b[J{last}"))
    }

    /// Waits for a key or a signal, at most for this long.
    pub fn wait(&self, time: Duration) -> Event {
        let until = Instant::now() + time;
        let stdin = io::stdin();
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let mut files = [PollFd::new(&stdin, PollFlags::IN)];
            match poll(&mut files, Timespec::try_from(left).ok().as_ref()) {
                Ok(0) => return Event::TimeOver,
                Err(_) => return Event::Signal,
                Ok(_) => {}
            }
            // Past the buffer of the standard library: bytes in it would not wake `poll`.
            let mut keys = [0; 64];
            let count = rustix::io::read(&stdin, &mut keys).unwrap_or(0);
            let keys = keys.get(..count).unwrap_or_default();
            if keys.is_empty() || keys.iter().any(|key| matches!(key, b'q' | b'Q' | 3 | 4)) {
                return Event::Quit;
            }
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // After a panic the terminal is already restored, and shows the message.
        if std::thread::panicking() {
            return;
        }
        // A terminal that is gone needs nothing.
        let _ = print(LEAVE);
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.before);
    }
}

fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}
