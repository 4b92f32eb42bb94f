//! Converts the reported tests of the parts of a client's path to and from protobuf.

use super::pb;
use super::wire::{MalformedMessage, bounded, upstream_name};
use twinsite_controller::report::{ChainView, MediaReply, PartsView, REPORT_PARTS_MAX};

pub(super) fn parts_to_pb(parts: &PartsView) -> pb::ReportedParts {
    let chains = parts.chains.iter().map(|(name, chain)| {
        let chain = pb::ReportedChain {
            public: chain.is_public,
            issuers: chain.issuers.clone(),
        };
        (name.clone(), chain)
    });
    let media = parts.media.iter().map(|(upstream, reply)| {
        let reply = match reply {
            MediaReply::Missing => pb::ReportedMediaReply::Unspecified,
            MediaReply::Closed => pb::ReportedMediaReply::Closed,
            MediaReply::Answered => pb::ReportedMediaReply::Answered,
        };
        (upstream.to_string(), reply.into())
    });
    let cookies = parts.cookies.iter();

    pb::ReportedParts {
        chains: chains.collect(),
        media: media.collect(),
        redis_error: parts.redis.clone().map(|it| it.err().unwrap_or_default()),
        key_id: parts.key_id,
        files: parts.files.clone().into_iter().collect(),
        cookies: cookies.map(|(name, it)| (name.to_string(), *it)).collect(),
    }
}

/// Reverses [`parts_to_pb`]. A reply that this version does not know counts as missing.
pub(super) fn parts(message: pb::ReportedParts) -> Result<PartsView, MalformedMessage> {
    let lengths = [
        message.chains.len(),
        message.media.len(),
        message.files.len(),
        message.cookies.len(),
    ];
    if lengths.iter().any(|length| *length > REPORT_PARTS_MAX) {
        return Err(MalformedMessage("a list is too long"));
    }

    let mut parts = PartsView {
        redis: message.redis_error.map(|error| {
            if error.is_empty() {
                Ok(())
            } else {
                Err(bounded(&error))
            }
        }),
        key_id: message.key_id,
        files: message.files.into_iter().collect(),
        ..PartsView::default()
    };

    for (name, chain) in message.chains {
        let chain = ChainView {
            is_public: chain.public,
            issuers: chain.issuers,
        };
        parts.chains.insert(bounded(&name), chain);
    }
    for (upstream, reply) in message.media {
        let reply = match pb::ReportedMediaReply::try_from(reply).unwrap_or_default() {
            pb::ReportedMediaReply::Unspecified => MediaReply::Missing,
            pb::ReportedMediaReply::Closed => MediaReply::Closed,
            pb::ReportedMediaReply::Answered => MediaReply::Answered,
        };
        parts.media.insert(upstream_name(upstream)?, reply);
    }
    for (upstream, digest) in message.cookies {
        parts.cookies.insert(upstream_name(upstream)?, digest);
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tests_of_the_parts_survive_the_wire() {
        let upstream = |name: &str| name.parse().unwrap();
        let chain = ChainView {
            is_public: true,
            issuers: vec![1, 2],
        };
        let replies = [
            ("a", MediaReply::Missing),
            ("b", MediaReply::Closed),
            ("c", MediaReply::Answered),
        ];

        for redis in [None, Some(Ok(())), Some(Err("refused".to_owned()))] {
            let sent = PartsView {
                chains: [("*.example.org".to_owned(), chain.clone())].into(),
                media: replies.map(|(name, reply)| (upstream(name), reply)).into(),
                redis,
                key_id: 3,
                files: [("/srv/app".to_owned(), 4)].into(),
                cookies: [(upstream("a"), 5)].into(),
            };
            assert_eq!(parts(parts_to_pb(&sent)).unwrap(), sent);
        }
    }
}
