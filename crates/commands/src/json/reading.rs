//! The JSON commands that only read.

use std::borrow::Cow;
use std::collections::BTreeSet;

use larder_protocol::reply::Reply;
use larder_store::json::{self, Budget, Format, Match, Node, Number, Path, Type};

use super::{
    NO_KEY, check_reply_format, coded, integer_at, mismatch, no_match, parse_path, path_at,
    position_of, refusal, reply_number, wrong_key, wrong_value,
};
use crate::{Args, CommandError, Context, Outcome};

/// JSON.GET
pub(super) fn get(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let mut format = Format::default();
    let mut paths = smallvec::SmallVec::<[&[u8]; 2]>::new();
    let mut words = args.from(2).iter().copied();
    while let Some(word) = words.next() {
        let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
        let mut value = || words.next().ok_or_else(|| CommandError::arity("json.get"));
        match () {
            () if is("INDENT") => format.indent = value()?,
            () if is("NEWLINE") => format.newline = value()?,
            () if is("SPACE") => format.space = value()?,
            () if is("FORMAT") => check_reply_format(&ctx.reply, value()?, "STRING")?,
            // Old clients send it. Characters beyond ASCII are never escaped.
            () if is("NOESCAPE") => {}
            () => paths.push(word),
        }
    }
    let Some(root) = ctx.keys.read_json(args.at(1)).map_err(wrong_key)? else {
        ctx.reply.null();
        return Ok(Outcome::Done);
    };
    let budget = &mut Budget::of(root);
    let text = match paths.as_slice() {
        [] => root.text(),
        [path] => {
            let parsed = parse_path(path)?;
            let text = text_of(root, &parsed, parsed.is_legacy(), budget)?;
            text.ok_or_else(|| no_match(&Path::normalized(path), ""))?
        }
        paths => by_path(root, paths, budget)?.into(),
    };
    if format.is_compact() {
        ctx.reply.bulk(&text);
    } else {
        ctx.reply.bulk(&format.apply(&text, budget).map_err(refusal)?);
    }
    Ok(Outcome::Done)
}

/// The text of the first match if `is_bare`, and otherwise that of an array of all matches.
fn text_of<'a>(
    root: Node<'a>,
    path: &Path,
    is_bare: bool,
    budget: &mut Budget,
) -> Result<Option<Cow<'a, [u8]>>, CommandError> {
    let matches = path.find(root, budget).map_err(refusal)?;
    if is_bare {
        return Ok(matches.first().map(|first| first.value.text()));
    }
    let mut out = Vec::with_capacity(matches.iter().fold(2, |sum, it| sum + it.value.size() + 1));
    out.push(b'[');
    for Match { value, .. } in matches {
        if out.len() > 1 {
            out.push(b',');
        }
        value.write(&mut out);
    }
    out.push(b']');
    Ok(Some(out.into()))
}

/// An object with a member for each path.
fn by_path(root: Node<'_>, paths: &[&[u8]], budget: &mut Budget) -> Result<Vec<u8>, CommandError> {
    let is_bare = paths.iter().all(|path| Path::is_legacy_text(path));
    let (mut out, mut seen) = (Vec::new(), BTreeSet::new());
    for path in paths.iter().filter(|path| seen.insert(**path)) {
        let text = text_of(root, &parse_path(path)?, is_bare, budget)?;
        out.push(if out.is_empty() { b'{' } else { b',' });
        json::quote(&mut out, path);
        out.push(b':');
        out.extend_from_slice(&text.ok_or_else(|| no_match(path, ""))?);
    }
    out.push(b'}');
    Ok(out)
}

/// JSON.MGET. An invalid path matches nothing.
pub(super) fn mget(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (keys, path) = (args.span(1, args.len() - 2), Path::parse(args.at(args.len() - 1)));
    let (start, mut budget) = (ctx.reply.len(), Budget::BASE);
    ctx.reply.array(keys.len());
    for key in keys {
        let text = match (ctx.keys.read_json(key), &path) {
            (Ok(Some(root)), Ok(path)) if ctx.reply.len() <= ctx.reply_max => {
                budget.grant(root);
                text_of(root, path, path.is_legacy(), &mut budget)
            }
            _ => Ok(None),
        };
        match text.inspect_err(|_| ctx.reply.truncate(start))? {
            Some(text) => ctx.reply.bulk(&text),
            None => ctx.reply.null(),
        }
    }
    Ok(Outcome::Done)
}

/// Makes the error for a legacy path and the type that it has found.
type Mismatch = fn(&[u8], Type) -> CommandError;

/// A read of each match. Where a legacy path or the key leads nowhere, the reply is null unless a function gives an error.
struct Inspection<'p> {
    path: &'p [u8],
    /// The type that it reads, and the error of a legacy path for another type.
    wants: Option<(Type, Mismatch)>,
    without_key: fn(&[u8]) -> Option<CommandError>,
    without_match: fn(&[u8]) -> Option<CommandError>,
    /// Writes the element for a JSONPath's match of another type.
    write_mismatch: fn(&mut Reply<'_>),
}

impl<'p> Inspection<'p> {
    /// One that reads any type, and gives no error.
    fn of(path: &'p [u8]) -> Inspection<'p> {
        Inspection {
            path,
            wants: None,
            without_key: |_| None,
            without_match: |_| None,
            write_mismatch: |reply| reply.null(),
        }
    }

    /// One that reads the path of a request, and in Redis's dialect gives this error for a missing key.
    fn of_request(
        ctx: &Context<'_>,
        args: Args<'p>,
        without_key: fn(&[u8]) -> Option<CommandError>,
    ) -> Inspection<'p> {
        let plain = Inspection::of(path_at(args, 2));
        if ctx.speaks_valkey() { plain } else { Inspection { without_key, ..plain } }
    }

    fn run(
        self,
        ctx: &mut Context<'_>,
        key: &[u8],
        write: impl Fn(&mut Reply<'_>, Node<'_>),
    ) -> Result<Outcome, CommandError> {
        let reply = &mut ctx.reply;
        let null_unless = |reply: &mut Reply<'_>, error: Option<CommandError>| {
            error.map_or(Ok(Outcome::Done), Err).inspect(|_| reply.null())
        };
        let Some(root) = ctx.keys.read_json(key).map_err(wrong_key)? else {
            return null_unless(reply, (self.without_key)(self.path));
        };
        let path = parse_path(self.path)?;
        let matches = path.find(root, &mut Budget::of(root)).map_err(refusal)?;
        let unwanted = |value: Node<'_>| self.wants.filter(|(kind, _)| *kind != value.kind());
        if path.is_legacy() {
            let Some(Match { value, .. }) = matches.first() else {
                return null_unless(reply, (self.without_match)(self.path));
            };
            if let Some((_, error)) = unwanted(*value) {
                return Err(error(self.path, value.kind()));
            }
            write(reply, *value);
            return Ok(Outcome::Done);
        }
        reply.array(matches.len());
        for Match { value, .. } in matches {
            match unwanted(value) {
                Some(_) => (self.write_mismatch)(reply),
                None => write(reply, value),
            }
        }
        Ok(Outcome::Done)
    }
}

fn no_key_for_jsonpath(path: &[u8]) -> Option<CommandError> {
    (!Path::is_legacy_text(path)).then_some(NO_KEY)
}

fn no_normalized_match(path: &[u8]) -> Option<CommandError> {
    Some(no_match(&Path::normalized(path), ""))
}

/// JSON.TYPE
pub(super) fn kind(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let start = ctx.reply.len();
    if ctx.reply.is_resp3() && !ctx.speaks_valkey() {
        ctx.reply.array(1);
    }
    Inspection::of(path_at(args, 2))
        .run(ctx, args.at(1), |reply, value| reply.bulk(value.kind().name().as_bytes()))
        .inspect_err(|_| ctx.reply.truncate(start))
}

/// JSON.STRLEN
pub(super) fn strlen(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let inspection = Inspection {
        wants: Some((Type::String, |_, found| wrong_value("string", found.name()))),
        without_match: no_normalized_match,
        ..Inspection::of_request(ctx, args, no_key_for_jsonpath)
    };
    inspection.run(ctx, args.at(1), |reply, it| reply.count(it.as_str().map_or(0, |it| it.len())))
}

/// JSON.ARRLEN
pub(super) fn arrlen(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let inspection = Inspection {
        wants: Some((Type::Array, |path, _| mismatch(path, " or not an array"))),
        without_match: |path| Some(no_match(path, "")),
        ..Inspection::of_request(ctx, args, no_key_for_jsonpath)
    };
    inspection.run(ctx, args.at(1), |reply, array| reply.count(array.len()))
}

/// JSON.ARRINDEX. A start beyond the array means its last element, and an end of 0 means no end. In Valkey, so does -1.
pub(super) fn arrindex(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let wanted = json::parse(args.at(3)).map_err(coded)?;
    let bound = |at| args.get(at).map_or(Ok(0), |_| integer_at(args, at));
    let (start, end) = (bound(4)?, bound(5)?);
    if args.len() > 6 {
        return Err(CommandError::arity("json.arrindex"));
    }
    let is_open = end == 0 || end == -1 && ctx.speaks_valkey();
    let inspection = Inspection {
        wants: Some((Type::Array, |_, found| wrong_value("array", found.name()))),
        without_key: |path| Some(no_match(path, "")),
        without_match: no_normalized_match,
        ..Inspection::of(args.at(2))
    };
    inspection.run(ctx, args.at(1), |reply, array| {
        let len = array.len();
        let start = position_of(start, len).min(len.saturating_sub(1));
        let end = if is_open { len } else { position_of(end, len) };
        let mut elements = (start..end).zip(array.children_from(start));
        match elements.find(|(_, element)| element.value.equals(wanted.node())) {
            Some((at, _)) => reply.count(at),
            None => reply.integer(-1),
        }
    })
}

/// JSON.OBJLEN
pub(super) fn objlen(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let without_key =
        |it: &[u8]| (!Path::is_legacy_text(it)).then(|| no_match(it, " or not an object"));
    let mut inspection = Inspection {
        wants: Some((Type::Object, |_, found| wrong_value("object", found.name()))),
        ..Inspection::of_request(ctx, args, without_key)
    };
    if ctx.speaks_valkey() {
        inspection.without_match = no_normalized_match;
    }
    inspection.run(ctx, args.at(1), |reply, object| reply.count(object.len()))
}

/// JSON.OBJKEYS
pub(super) fn objkeys(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let mut inspection = Inspection {
        wants: Some((Type::Object, |it, _| mismatch(&Path::normalized(it), " or not an object"))),
        ..Inspection::of_request(ctx, args, no_key_for_jsonpath)
    };
    if ctx.speaks_valkey() {
        inspection.write_mismatch = |reply| reply.array(0);
    }
    inspection.run(ctx, args.at(1), |reply, object| {
        reply.array(object.len());
        object.children().for_each(|member| reply.bulk(&json::unquote(member.name)));
    })
}

/// JSON.RESP
pub(super) fn resp(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let is_valkey = ctx.speaks_valkey();
    Inspection { without_match: no_normalized_match, ..Inspection::of(path_at(args, 2)) }.run(
        ctx,
        args.at(1),
        |reply, value| write_resp(reply, value, is_valkey),
    )
}

fn write_resp(reply: &mut Reply<'_>, value: Node<'_>, is_valkey: bool) {
    if let Some(string) = value.as_str() {
        return reply.bulk(&string);
    }
    if let Some(number) = value.as_number() {
        return match number {
            Number::Unsigned(_) | Number::Float(_) if is_valkey => reply.bulk(&value.text()),
            _ => reply_number(reply, number),
        };
    }
    if let Some(boolean) = value.as_bool() {
        return reply.simple(if boolean { "true" } else { "false" });
    }
    if !value.is_container() {
        return reply.null();
    }
    let is_object = value.kind() == Type::Object;
    // Valkey gives each member an array of its own.
    reply.array(1 + value.len() * if is_object && !is_valkey { 2 } else { 1 });
    reply.simple(if is_object { "{" } else { "[" });
    for child in value.children() {
        if is_object && is_valkey {
            reply.array(2);
        }
        if is_object {
            reply.bulk(&json::unquote(child.name));
        }
        write_resp(reply, child.value, is_valkey);
    }
}

/// JSON.DEBUG. MEMORY answers the length of a value's text, which is what the value takes unless it is compressed.
pub(super) fn debug(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    if args.is(1, "HELP") {
        ctx.reply.array(2);
        ctx.reply.bulk(b"MEMORY <key> [path] - the bytes of the JSON text of each match");
        ctx.reply.bulk(b"HELP                - this list");
        return Ok(Outcome::Done);
    }
    if let Some(name) = ["FIELDS", "DEPTH"].into_iter().find(|name| args.is(1, name)) {
        return Err(CommandError::new(format!("ERR Larder does not support JSON.DEBUG {name}")));
    }
    if !args.is(1, "MEMORY") {
        return Err(CommandError::text("ERR unknown subcommand - try `JSON.DEBUG HELP`"));
    }
    let key = args.get(2).ok_or_else(|| CommandError::arity("json.debug"))?;
    let path = path_at(args, 3);
    if ctx.speaks_valkey() || ctx.keys.contains(key) {
        return Inspection { without_match: no_normalized_match, ..Inspection::of(path) }.run(
            ctx,
            key,
            |reply, value| reply.count(value.size()),
        );
    }
    if Path::is_legacy_text(path) {
        ctx.reply.count(0)
    } else {
        ctx.reply.array(0)
    }
    Ok(Outcome::Done)
}
