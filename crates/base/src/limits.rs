//! The bounds of requests, replies and texts, with their reasons. Others stand with what they bound.
//!
//! Nothing but constants belongs here.

/// One kibibyte.
pub const KIB: usize = 1024;
/// One mebibyte.
pub const MIB: usize = 1024 * KIB;

// ---- Requests ------------------------------------------------------------------------------------

/// Longest inline request, and longest header line of a multibulk request, in bytes.
pub const INLINE_BYTES_MAX: usize = 64 * KIB;
/// Longest single argument in bytes unless `proto-max-bulk-len` says otherwise.
pub const BULK_BYTES_MAX_DEFAULT: usize = 512 * MIB;
/// Most arguments of one request, its name included, as in Redis. The limits on a client's input end a request long before that.
pub const REQUEST_ARGS_MAX: usize = i32::MAX as usize;
/// Most arguments of one request while the connection has yet to authenticate.
pub const UNAUTHENTICATED_ARGS_MAX: usize = 10;
/// Longest argument in bytes while the connection has yet to authenticate.
pub const UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16_384;
/// Most bytes of unprocessed input of a connection that has yet to authenticate.
pub const UNAUTHENTICATED_INPUT_BYTES_MAX: usize = 64 * KIB;
/// Most bytes of unsent output of a connection that has yet to authenticate.
pub const UNAUTHENTICATED_OUTPUT_BYTES_MAX: usize = 64 * KIB;
/// Milliseconds within which a connection and this server must agree on how it is encrypted.
pub const HANDSHAKE_MS_MAX: i64 = 10_000;
/// Milliseconds within which a connection must authenticate, where that is asked of it.
pub const UNAUTHENTICATED_MS_MAX: i64 = 10_000;
/// Connections beyond `maxclients` in which an administrator can log in.
pub const RESERVED_CONNECTIONS: usize = 32;
/// Milliseconds within which such a connection must log in.
pub const RESERVE_LOGIN_MS_MAX: i64 = 3_000;
/// Wrong passwords after which a connection is closed.
pub const WRONG_PASSWORDS_MAX: u8 = 16;
/// Most bytes of messages (publications, invalidations, lines of MONITOR) that may wait for one worker; a connection for which
/// there is no room is closed, as one that reads too slowly is. One message finds it for all who hear it.
pub const WORKER_MESSAGES_BYTES_MAX: usize = 256 * MIB;
/// Bytes of messages for a worker's own connections after which it ends its turn, to hand them on.
pub const TURN_MESSAGES_BYTES_MAX: usize = 32 * MIB;

// ---- Replies -------------------------------------------------------------------------------------

/// Bytes of unread replies that every connection may have without `maxmemory`, and that it gets in one turn.
pub const UNREAD_OWN_BYTES_MAX: usize = MIB;
/// The same beyond that, of all connections together; one of them has at most half.
pub const UNREAD_SHARED_BYTES_MAX: usize = 64 * MIB;
/// Bytes of requests that wait until replies are read, of all connections together without `maxmemory`; one of them has at most half.
pub const UNRUN_SHARED_BYTES_MAX: usize = 256 * MIB;
/// Deepest nesting of aggregates that the reply parser follows.
pub const RESPONSE_DEPTH_MAX: usize = 32;
/// Longest error text: some quote what a client sent, however long that is.
pub const ERROR_TEXT_BYTES_MAX: usize = KIB;
/// Longest part of a client's own bytes that is quoted back inside an error message.
pub const ERROR_ECHO_BYTES_MAX: usize = 128;

// ---- Keys and values -----------------------------------------------------------------------------

/// Longest text that is read as an extended-precision number.
pub const LONG_DOUBLE_TEXT_BYTES_MAX: usize = 5 * KIB - 1;
/// Longest decimal text of a 64-bit integer: 19 digits and a sign.
pub const INTEGER_TEXT_BYTES_MAX: usize = 20;
