//! Why a chunk was not compiled.

use crate::lua::vm::Raise;

/// The failure of any pass of the compiler.
#[derive(Debug)]
pub enum CompileError {
    /// The source breaks a rule or a limit of the language. Clients match these messages, so they are those of Lua 5.1.
    Invalid { line: u32, message: Box<[u8]> },
    /// The script that compiles has used up a budget, or was killed.
    Stopped(Raise),
}

impl CompileError {
    pub fn invalid(line: u32, message: &str) -> CompileError {
        CompileError::Invalid { line, message: message.as_bytes().into() }
    }

    /// An error that quotes the source. The quotation ends at a zero byte.
    pub fn near(line: u32, message: &str, quoted: &[u8]) -> CompileError {
        let quoted = crate::lua::c_string::until_zero(quoted);
        let message = [message.as_bytes(), b" near '", quoted, b"'"].concat();
        CompileError::Invalid { line, message: message.into() }
    }

    /// The function that begins at `function_line` (0 for the main function) has more than `limit` of something.
    pub fn too_many(line: u32, function_line: u32, limit: usize, what: &str) -> CompileError {
        let function = match function_line {
            0 => "main function".to_owned(),
            line => format!("function at line {line}"),
        };
        CompileError::invalid(line, &format!("{function} has more than {limit} {what}"))
    }
}
