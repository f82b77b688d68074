//! Imports from a source that hides INFO commandstats, as some services do.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use larder_testing::{Server, free_port, until};

use super::switching::{SAFE, WATCHING, each, folder_of};
use super::{Tool, server, write};

/// The port of a proxy that turns the section's name into an unknown one of the same length.
fn hide_statistics(source: &Server) -> u16 {
    let (port, back) = (free_port(), source.port);
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(("127.0.0.1", back)) else { return };
            let mut replies = (far.try_clone().unwrap(), near.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut replies.0, &mut replies.1));
            thread::spawn(move || pass_requests(near, far));
        }
    });
    port
}

fn pass_requests(mut near: TcpStream, mut far: TcpStream) -> io::Result<()> {
    const SECTION: &[u8] = b"commandstats";
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = near.read(&mut buffer) {
        let requests = &mut buffer[..count];
        if let Some(at) = requests.windows(SECTION.len()).position(|it| it == SECTION) {
            requests[at] = b'x';
        }
        far.write_all(requests)?;
    }
    far.shutdown(Shutdown::Both)
}

#[test]
#[ignore = "needs several servers"]
fn an_expiry_does_not_hide_a_late_write_and_is_not_taken_for_one() {
    let cases = [
        ("replica", "HDEL cart a; DEL session", 1),
        ("scan", "HDEL cart a; DEL session", 1),
        ("scan", "APPEND page late", 1),
        ("replica", "GET page", 0),
        ("scan", "GET page", 0),
        ("replica", "HDEL cart a", 0),
        ("scan", "HDEL cart a", 0),
    ];
    each(cases, |(method, late, code)| {
        let (source, target) = (server(&[]), server(&[]));
        write(
            &source,
            "DEBUG SET-ACTIVE-EXPIRE 0; SET session 1 EX 100000; SET page 1 EX 6; HSET cart a 1 b 1 c 1; \
             HEXPIRE cart 6 FIELDS 2 a b",
        );
        let due = Instant::now() + Duration::from_millis(6100);
        let folder = folder_of(&source);
        let line = format!(
            "import {} {} --follow --method {method}",
            hide_statistics(&source),
            target.port
        );
        let mut tool = Tool::start(&folder, &line);
        tool.says(SAFE);
        target.ask("SET page refilled");
        tool.says(WATCHING);
        until("the TTLs have ended", || Instant::now() > due);
        // Using those keys makes the source count their expiries together with the write.
        write(&source, &format!("MULTI; {late}; EXEC"));
        tool.interrupted(code, &[if code == 0 { "Done." } else { "written to after the switch" }]);
    });
}
