//! What `ps` shows of this process to everybody on the machine: its arguments, without their passwords. It knows where
//! Linux keeps them, and no options.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;

/// Overwrites those arguments of this process that are one of these words, and what follows the name where both are one
/// argument. Who asks for its arguments afterwards finds them so, too.
///
/// # Errors
/// Where a process may not write to its own memory through `/proc`.
pub fn blot_out(words: &[&str]) -> io::Result<()> {
    if words.is_empty() {
        return Ok(());
    }
    let shown = fs::read("/proc/self/cmdline")?;
    let memory = OpenOptions::new().write(true).open("/proc/self/mem")?;
    let mut place = begin(&fs::read_to_string("/proc/self/stat")?)?;
    for argument in shown.split(|byte| *byte == 0) {
        // A password may begin as an option does.
        let is_word = words.iter().any(|word| word.as_bytes() == argument);
        let begins = if argument.starts_with(b"--") && !is_word {
            argument.iter().position(u8::is_ascii_whitespace).unwrap_or(argument.len())
        } else {
            0
        };
        let rest = argument.get(begins..).unwrap_or_default();
        let holds =
            |word: &str| rest.windows(word.len().max(1)).any(|text| text == word.as_bytes());
        if is_word || (begins > 0 && words.iter().any(|word| holds(word))) {
            memory.write_all_at(&vec![b'*'; rest.len()], place + begins as u64)?;
        }
        place += argument.len() as u64 + 1;
    }
    Ok(())
}

/// `arg_start` of proc(5): the 48th field. The name of the program, the second one, may hold blanks, and is in brackets.
fn begin(stat: &str) -> io::Result<u64> {
    let others = stat.rsplit_once(')').map(|(_, others)| others.split_whitespace());
    let field = others.and_then(|mut others| others.nth(45));
    field.and_then(|field| field.parse().ok()).ok_or_else(|| io::ErrorKind::InvalidData.into())
}
