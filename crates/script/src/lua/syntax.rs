//! The front end of the compiler: source text becomes a syntax tree whose names are resolved. The grammar is that of the
//! Lua 5.1 reference manual, section 8. Nothing here knows instructions.

mod error;
mod lexer;
mod parser;
mod resolve;
pub mod tree;

pub use error::CompileError;
pub use parser::{Allowance, LEVELS_MAX};

/// Parses a chunk and resolves its names.
pub fn read(source: &[u8], allowance: Allowance<'_>) -> Result<tree::Tree, CompileError> {
    let mut tree = parser::parse(source, allowance)?;
    resolve::resolve(&mut tree)?;
    Ok(tree)
}
