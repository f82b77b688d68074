//! Texts as C sees them: Lua and Redis often take no more of a string than that.

/// The bytes before the first zero.
pub fn until_zero(text: &[u8]) -> &[u8] {
    text.split(|&byte| byte == 0).next().unwrap_or_default()
}
