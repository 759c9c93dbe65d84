//! Fuzzing entry points, one per target.
//!
//! The targets (`fuzz_targets`) and the corpus replay test (`tests/integration/corpus.rs`) share
//! these functions. Each asserts invariants that must hold for any input, so a panic indicates a
//! bug.

use bytes::{Bytes, BytesMut};
use rkv_resp::arguments::expire::GetEx;
use rkv_resp::arguments::kill::Kill;
use rkv_resp::arguments::rkv_options::Options;
use rkv_resp::arguments::set::SetOptions;
use rkv_resp::arguments::slot::SlotKeys;
use rkv_resp::arguments::{connection, expire, node};
use rkv_resp::describe::ListFilter;
use rkv_resp::frame::{Limits, MAX_PEEKED_ARGS, Request, RequestParser, write_request};
use rkv_resp::glob::matches_ignoring_case;
use rkv_resp::reply_parser::ReplyError;
use rkv_resp::{CommandError, Name, Protocol, ProtocolError, Reply, ReplyLimits, ReplyParser};
use rkv_resp::{command, describe};

/// Fuzzes the request parser. The first byte selects the limits and the second the read size.
pub(crate) fn requests(data: &[u8]) {
    let [limits, piece, stream @ ..] = data else {
        return;
    };
    let limits = match limits % 3 {
        0 => Limits::default(),
        1 => Limits::UNAUTHENTICATED,
        _ => Limits {
            max_args: 3,
            max_bulk: 16,
            max_inline: 24,
            max_request_bytes: 48,
            max_dropped: 64,
        },
    };
    let (requests, end) = parse_requests(stream, stream.len(), limits);
    let cut = parse_requests(stream, usize::from(*piece), limits);
    assert_eq!(
        (&requests, &end),
        (&cut.0, &cut.1),
        "the result depends on read boundaries"
    );
    let held: usize = requests
        .iter()
        .flat_map(|request| &request.args)
        .map(Bytes::len)
        .sum();
    assert!(
        held <= stream.len(),
        "the arguments are larger than the input"
    );
    if let Some(error) = end {
        check_reply(&error.reply());
    }
    for request in requests {
        assert!(
            request.args.len() <= limits.max_args,
            "more arguments than allowed"
        );
        check_request(request);
    }
}

fn parse_requests(
    stream: &[u8],
    piece: usize,
    limits: Limits,
) -> (Vec<Request>, Option<ProtocolError>) {
    let mut parser = RequestParser::new(limits);
    let mut buffer = BytesMut::new();
    let mut requests = Vec::new();
    for piece in stream.chunks(piece.max(1)) {
        buffer.extend_from_slice(piece);
        loop {
            let mut args = [&[][..]; MAX_PEEKED_ARGS];
            let peeked = parser.peek(&buffer, &mut args).map(|(count, bytes)| {
                let args = args[..count].iter().map(|arg| Bytes::copy_from_slice(arg));
                let args = args.collect();
                (Ok(Some(Request { args })), buffer.len() - bytes)
            });
            let next = parser.next(&mut buffer);
            if let Some(peeked) = peeked {
                assert_eq!(
                    peeked,
                    (next.clone(), buffer.len()),
                    "peek and next disagree"
                );
            }
            match next {
                Ok(Some(request)) => requests.push(request),
                Ok(None) => break,
                Err(error) => return (requests, Some(error)),
            }
        }
        let bound = limits.max_request_bytes.max(limits.max_inline) + piece.len() + 2;
        assert!(
            buffer.len() <= bound,
            "an incomplete request is kept beyond its limit"
        );
        assert!(
            parser.missing(&buffer) <= limits.max_bulk + 2,
            "missing() exceeds the bulk limit"
        );
    }
    (requests, None)
}

/// Fuzzes argument parsing. The first byte selects the command; line feeds separate the arguments.
pub(crate) fn commands(data: &[u8]) {
    let [which, rest @ ..] = data else {
        return;
    };
    let spec = rkv_resp::table::all()
        .nth(usize::from(*which) % rkv_resp::table::all().count())
        .expect("counted");
    let name = spec
        .text
        .split('|')
        .map(|word| Bytes::copy_from_slice(word.as_bytes()));
    let args = rest
        .split(|byte| *byte == b'\n')
        .map(Bytes::copy_from_slice);
    let args = match rest {
        [] => name.collect(),
        _ => name.chain(args).collect(),
    };
    check_request(Request { args });
    if let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
        matches_ignoring_case(&rest[..end], &rest[end + 1..]);
    }
}

/// Runs the steps that a connection performs on a request before it reaches the store.
fn check_request(request: Request) {
    let mut bytes = BytesMut::new();
    write_request(&request.args, &mut bytes);
    let again = RequestParser::new(Limits::default()).next(&mut bytes);
    assert_eq!(
        again.as_ref(),
        Ok(&Some(request.clone())),
        "a written request changed"
    );
    match describe::get_keys(&request) {
        Ok(reply) => check_reply(&reply),
        Err(error) => check_reply(&Reply::from(error)),
    }
    let spec = match command::find(&request) {
        Ok(spec) => spec,
        Err(error) => return check_reply(&Reply::from(error)),
    };
    assert!(
        describe::keys(spec, &request).count() < request.args.len(),
        "a name counts as a key"
    );
    check_reply(&describe::info(&request.args));
    check_reply(&describe::docs(&request.args));
    for from in 1..=request.args.len().min(3) {
        read(spec.name, &request.args[from..]);
    }
}

/// Parses arguments and discards the result.
type Reader = fn(&[Bytes]) -> Result<(), CommandError>;

/// Runs every argument parser on `args`, regardless of the command.
fn read(name: Name, args: &[Bytes]) {
    let readers: [Reader; 13] = [
        |args| SetOptions::parse(args)?.check_eventual("default"),
        |args| match GetEx::parse(args)? {
            GetEx::Expire(at) => at.map(drop),
            _ => Ok(()),
        },
        |args| expire::condition(args).map(drop),
        |args| ListFilter::parse(args).map(|filter| check_reply(&describe::list(&filter))),
        |args| Kill::parse(args).map(drop),
        |args| SlotKeys::count(args).map(drop),
        |args| SlotKeys::list(args).map(drop),
        |args| connection::hello(args).map(drop),
        |args| connection::auth(args).map(drop),
        |args| connection::client_filter(args).map(drop),
        |args| node::slow_log_entries(args).map(drop),
        |args| node::samples(args).map(drop),
        |args| node::pairs(args).map(drop),
    ];
    let results = readers.iter().map(|reader| reader(args));
    let own = Options::parse(name, args).map(drop);
    for error in results.chain([own]).filter_map(Result::err) {
        check_reply(&Reply::from(error));
    }
}

/// Asserts that `reply` encodes to exactly one reply in both protocols.
fn check_reply(reply: &Reply) {
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut bytes = BytesMut::new();
        reply.write(protocol, &mut bytes);
        let mut parser = ReplyParser::new(ReplyLimits::default());
        assert!(
            matches!(parser.next(&mut bytes), Ok(Some(_))),
            "not a reply: {reply:?}"
        );
        assert!(bytes.is_empty(), "more than one reply: {reply:?}");
    }
}

/// Fuzzes the reply parser. The first byte selects the limits and the second the read size.
pub(crate) fn replies(data: &[u8]) {
    let [limits, piece, stream @ ..] = data else {
        return;
    };
    let limits = match limits % 2 {
        0 => ReplyLimits::default(),
        _ => ReplyLimits {
            max_line: 20,
            max_bulk: 20,
            max_elements: 6,
            max_depth: 3,
        },
    };
    let (replies, end) = parse_replies(stream, stream.len(), limits);
    let cut = parse_replies(stream, usize::from(*piece), limits);
    // Compare the debug output, because NaN is not equal to itself.
    assert_eq!(
        format!("{replies:?} {end:?}"),
        format!("{:?} {:?}", cut.0, cut.1),
        "the result depends on read boundaries"
    );
    for reply in &replies {
        check_reply(reply);
    }
}

fn parse_replies(
    stream: &[u8],
    piece: usize,
    limits: ReplyLimits,
) -> (Vec<Reply>, Option<ReplyError>) {
    let mut parser = ReplyParser::new(limits);
    let mut buffer = BytesMut::new();
    let mut replies = Vec::new();
    for piece in stream.chunks(piece.max(1)) {
        buffer.extend_from_slice(piece);
        loop {
            match parser.next(&mut buffer) {
                Ok(Some(reply)) => replies.push(reply),
                Ok(None) => break,
                Err(error) => return (replies, Some(error)),
            }
        }
    }
    (replies, None)
}
