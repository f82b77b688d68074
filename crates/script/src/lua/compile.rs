//! The compiler. [`syntax`] turns source text into a tree with resolved names, and the modules below turn that tree into
//! instructions. It knows no heap, so threads share what it produces.
//!
//! Chains such as `a + b + c` are lists in the tree, so the limit of 200 nesting levels bounds every recursion. The tree of a
//! `loadstring` counts against the script's budgets.

mod assembler;
mod condition;
mod expression;
mod generator;
mod naming;
mod statement;

use std::sync::Arc;

use larder_base::limits::MIB;

use super::c_string::until_zero;
use super::op::Prototype;
use super::syntax::tree::Tree;
use super::syntax::{self, Allowance, CompileError, LEVELS_MAX};
use super::vm::Raise;

/// The largest syntax tree of a script or library: about 22 million tokens.
const TREE_BYTES_MAX: usize = 1024 * MIB;
/// The room for a chunk's name in the message of a syntax error.
const SYNTAX_LABEL_BYTES: usize = 79;
/// The room for a chunk's name in the message of a run-time error.
const RUNTIME_LABEL_BYTES: usize = 59;

/// A compiled chunk, and the tree that it was generated from.
pub struct Compiled {
    pub prototype: Prototype,
    pub tree: Tree,
}

/// The message for a chunk that does not compile, with the chunk's name and the line.
#[derive(Debug)]
pub struct SyntaxError(pub Vec<u8>);

/// Compiles a script or library that a client has sent.
pub fn compile(source: &[u8], name: &[u8]) -> Result<Compiled, SyntaxError> {
    let mut check = |bytes| if bytes > TREE_BYTES_MAX { Err(Raise::OUT_OF_MEMORY) } else { Ok(()) };
    compile_within(source, name, Allowance { levels: LEVELS_MAX, check: &mut check })
        .unwrap_or_else(|_| Err(syntax_error(name, 1, b"chunk has too many tokens")))
}

/// Compiles within an allowance. The outer error is the one that [`Allowance::check`] has returned.
pub fn compile_within(
    source: &[u8],
    name: &[u8],
    allowance: Allowance<'_>,
) -> Result<Result<Compiled, SyntaxError>, Raise> {
    let compiled = syntax::read(source, allowance).and_then(|tree| {
        let label = Arc::from(chunk_label(name, RUNTIME_LABEL_BYTES));
        let chunk = generator::Chunk { tree: &tree, label, name: name.into() };
        Ok(Compiled { prototype: generator::generate(&chunk, &tree.main)?, tree })
    });
    match compiled {
        Ok(compiled) => Ok(Ok(compiled)),
        Err(CompileError::Invalid { line, message }) => Ok(Err(syntax_error(name, line, &message))),
        Err(CompileError::Stopped(raise)) => Err(raise),
    }
}

fn syntax_error(name: &[u8], line: u32, message: &[u8]) -> SyntaxError {
    let label = chunk_label(name, SYNTAX_LABEL_BYTES);
    SyntaxError([&label, format!(":{line}: ").as_bytes(), message].concat())
}

/// A chunk's name as messages show it. `=name` is cut at its end and `@file` at its beginning. Any other name is source text, of which
/// the beginning of the first line is quoted. The lengths are those seen in Redis's messages.
fn chunk_label(name: &[u8], room: usize) -> Vec<u8> {
    match until_zero(name) {
        [b'=', name @ ..] => name.iter().take(room).copied().collect(),
        [b'@', file @ ..] => match file.split_at(file.len().saturating_sub(room - 7)) {
            ([], whole) => whole.to_vec(),
            (_, end) => [b"...", end].concat(),
        },
        source => {
            let first_line = source.iter().take_while(|byte| !matches!(byte, b'\r' | b'\n'));
            let (shown, omitted) = source.split_at(first_line.take(room - 16).count());
            let dots: &[u8] = if omitted.is_empty() { b"" } else { b"..." };
            [b"[string \"", shown, dots, b"\"]"].concat()
        }
    }
}
