//! Direct responses and compression: `redir`, `respond`, `error`, `encode`; and `request_body`.

use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::adapt::values::line;
use crate::adapt::values::template;
use crate::document::{Directive, Word};
use twinsite_model::spec::{Compression, RedirectSpec, RespondSpec, Template};

/// `redir [<matcher>] TO [CODE]`.
pub(crate) fn redirect(
    directive: &Directive,
    arguments: &[Word],
    notes: &mut Diagnostics,
) -> Option<RedirectSpec> {
    let (to, code) = match arguments {
        [to] => (to, None),
        [to, code] => (to, Some(code)),
        [] if directive.arguments.len() == 1 => {
            let what = "the only argument is read as a matcher, so the redirect has no target";
            return notes.error(
                &directive.name.place,
                what,
                "write `redir * /path`, or `redir /from /to`",
            );
        }
        _ => return line::usage_error(directive, "redir https://{host}{uri} permanent", notes),
    };
    if directive.block.is_some() {
        return line::usage_error(directive, "redir https://{host}{uri} permanent", notes);
    }

    let status = match code.map(|code| code.text.as_str()) {
        None | Some("temporary" | "302") => 302,
        Some("permanent" | "301") => 301,
        Some("303") => 303,
        Some("307") => 307,
        Some("308") => 308,
        Some(other) => {
            let what = format!("`{}` is not a supported redirect status", shown(other));
            let place = code.map_or(&directive.name.place, |code| &code.place);
            return notes.error(
                place,
                what,
                "write `temporary`, `permanent`, 301, 302, 303, 307 or 308",
            );
        }
    };

    let target = template::read(to, notes)?;
    if target.parts().is_empty() {
        return notes.error(
            &to.place,
            "the redirect has no target",
            "write an address, as in `https://{host}{uri}`",
        );
    }

    Some(RedirectSpec { to: target, status })
}

/// `respond [<matcher>] [BODY] [STATUS]`. The body may be in a block.
pub(crate) fn respond(
    directive: &Directive,
    arguments: &[Word],
    notes: &mut Diagnostics,
) -> Option<RespondSpec> {
    let is_status =
        |word: &Word| word.text.len() == 3 && word.text.bytes().all(|byte| byte.is_ascii_digit());
    let (mut body, status) = match arguments {
        [] => (None, None),
        [status] if is_status(status) => (None, Some(status)),
        [body] => (Some(body), None),
        [body, status] => (Some(body), Some(status)),
        [_, _, more, ..] => {
            return notes.error(
                &more.place,
                "`respond` has too many arguments",
                "write `respond BODY STATUS`",
            );
        }
    };

    for one in directive.block.iter().flatten() {
        match one.name.text.as_str() {
            "body" => body = Some(line::one(one, "body TEXT", notes)?),
            "close" => {
                notes.note(
                    &one.name.place,
                    "`close` was omitted, so the connection stays open",
                    "remove it",
                );
            }
            _ => {
                return line::unknown(
                    "option",
                    &one.name,
                    "remove it; only `body` is supported",
                    notes,
                );
            }
        }
    }

    let status = match status {
        None => 200,
        Some(word) => match word.text.parse() {
            Ok(status @ 200..=599) => status,
            _ => {
                let what = format!("`{}` is not the status of an answer", shown(&word.text));
                return notes.error(&word.place, what, "write 200 to 599");
            }
        },
    };
    let text = body.map_or_else(
        || Some(Template::default()),
        |body| template::body(body, notes),
    )?;

    // RFC 9110 sections 15.3.5, 15.3.6 and 15.4.5.
    if !text.parts().is_empty()
        && let (204 | 205 | 304, Some(body)) = (status, body)
    {
        return notes.error(
            &body.place,
            format!("an answer of status {status} has no body"),
            "remove it",
        );
    }

    Some(RespondSpec { status, body: text })
}

/// `encode [<matcher>] [gzip|zstd ...]`, or a block of them.
pub(crate) fn encode(
    directive: &Directive,
    arguments: &[Word],
    notes: &mut Diagnostics,
) -> Option<Vec<Compression>> {
    let mut ways: Vec<Compression> = Vec::new();
    let mut names: Vec<&Word> = arguments.iter().collect();

    for one in directive.block.iter().flatten() {
        match one.name.text.as_str() {
            "gzip" | "zstd" => {
                if let Some(level) = one.arguments.first() {
                    return notes.error(
                        &level.place,
                        "twinsite chooses the compression level",
                        "remove it",
                    );
                }
                names.push(&one.name);
            }
            // twinsite uses the same threshold.
            "minimum_length" if line::number(one, "minimum_length 512", notes)? == 512 => {}
            "minimum_length" => {
                let what = "the minimum length for compression is fixed at 512 bytes";
                return notes.error(&one.name.place, what, "remove it");
            }
            _ => {
                return line::unknown(
                    "option",
                    &one.name,
                    "remove it; only `gzip` and `zstd` are supported",
                    notes,
                );
            }
        }
    }

    for name in names {
        let way = match name.text.as_str() {
            "gzip" => Compression::Gzip,
            "zstd" => Compression::Zstd,
            _ => return line::unknown("encoding", name, "use `zstd` and `gzip`", notes),
        };
        if !ways.contains(&way) {
            ways.push(way);
        }
    }

    if ways.is_empty() {
        ways = vec![Compression::Zstd, Compression::Gzip];
    }
    Some(ways)
}

/// `error [<matcher>] [MESSAGE] [STATUS]`. Without `handle_errors`, a client sees only the status.
pub(crate) fn error(
    directive: &Directive,
    arguments: &[Word],
    notes: &mut Diagnostics,
) -> Option<RespondSpec> {
    let status = match arguments {
        [] => Some(500),
        [word] => Some(word.text.parse().unwrap_or(500)),
        [_, status] => status.text.parse().ok(),
        _ => None,
    };
    let status = status.or_else(|| line::usage_error(directive, "error MESSAGE STATUS", notes))?;
    Some(RespondSpec {
        status,
        body: Template::default(),
    })
}

/// `request_body [<matcher>] { max_size SIZE }`. Returns `None` also if there is no limit.
pub(crate) fn request_body(
    directive: &Directive,
    arguments: &[Word],
    notes: &mut Diagnostics,
) -> Option<u64> {
    let ([], Some(lines)) = (arguments, &directive.block) else {
        return line::usage_error(directive, "request_body { max_size 10MB }", notes);
    };

    let mut max = 0;
    for one in lines {
        if one.name.text != "max_size" {
            let remedy = "remove it; only `max_size` is supported, and a route's \
                 `body_idle_timeout` ends a stalled body";
            return line::unknown("option", &one.name, remedy, notes);
        }
        let size = line::one(one, "max_size 10MB", notes)?;
        let what = format!("`{}` is not a size", shown(&size.text));
        max = bytes(&size.text)
            .or_else(|| notes.error(&size.place, what, "write it as in `10MB` or `1.5GiB`"))?;
    }

    (max > 0).then_some(max)
}

pub(crate) fn bytes(size: &str) -> Option<u64> {
    let end = size
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(size.len());
    let (number, unit) = size.split_at(end);
    let unit: u128 = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kb" => 1_000,
        "ki" | "kib" => 1 << 10,
        "m" | "mb" => 1_000_000,
        "mi" | "mib" => 1 << 20,
        "g" | "gb" => 1_000_000_000,
        "gi" | "gib" => 1 << 30,
        "t" | "tb" => 1_000_000_000_000,
        "ti" | "tib" => 1 << 40,
        _ => return None,
    };

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let bytes = format!("{whole}{fraction}")
        .parse::<u128>()
        .ok()?
        .checked_mul(unit)?
        / scale;

    // TOML has signed integers.
    i64::try_from(bytes).ok().map(i64::unsigned_abs)
}
