//! Which requests a lane may take. The rows of the command table decide that, and anything that they do not clearly allow goes home.

use std::collections::HashMap;
use std::sync::LazyLock;

use larder_commands::cache::changed::CHANGED;
use larder_commands::{Args, Command, Flags, scripts};
use larder_forward::request::{Request, Route};
use larder_protocol::request::{ArgRange, RequestLimits, RequestParser, Step};
use rustc_hash::FxBuildHasher;
use smallvec::SmallVec;

/// No command's name is longer.
const NAME_BYTES_MAX: usize = 32;

/// The commands with keys whose handlers are the server's. EVAL is missing, because the home must learn its source.
static CONTROLS: [Command; 5] =
    [scripts::EVALSHA, scripts::EVALSHA_RO, scripts::FCALL, scripts::FCALL_RO, CHANGED];

static ROWS: LazyLock<HashMap<&[u8], &Command, FxBuildHasher>> = LazyLock::new(|| {
    let rows = larder_commands::families().chain(&CONTROLS);
    rows.filter(|row| !row.flags.has(Flags::ASKING)).map(|row| (row.name.as_bytes(), row)).collect()
});

/// The words of a request.
pub(super) type Words<'b> = SmallVec<[&'b [u8]; 12]>;

#[inline]
pub(super) fn words_of<'b>(ranges: &[ArgRange], bytes: &'b [u8]) -> Words<'b> {
    ranges.iter().map(|range| range.of(bytes)).collect()
}

/// The words of a whole request that has been parsed before.
pub(super) fn parse_again(bytes: &[u8]) -> Words<'_> {
    let mut ranges = Vec::new();
    let step = RequestParser::default().next(bytes, &RequestLimits::default(), &mut ranges);
    assert_eq!(step, Ok(Step::Request { consumed: bytes.len() }), "only whole requests are kept");
    words_of(&ranges, bytes)
}

/// The request with its keys, if it is for their owners alone and need not wait for its client's other requests.
#[inline]
pub(super) fn resolve(args: Args<'_>) -> Option<Request<'_>> {
    let mut buffer = [0; NAME_BYTES_MAX];
    let written = args.get(0)?;
    let name = buffer.get_mut(..written.len())?;
    name.iter_mut().zip(written).for_each(|(own, byte)| *own = byte.to_ascii_lowercase());
    let command = *ROWS.get(&*name)?;
    if !command.fits(args.len()) || !command.row(args).fits(args.len()) {
        return None;
    }
    let request = Request::new(command, args, false);
    (request.is_pipelined() && matches!(request.route(), Route::Owner | Route::Split(_)))
        .then_some(request)
}
