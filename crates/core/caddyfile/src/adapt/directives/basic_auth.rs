//! `basic_auth`: users and the hashes of their passwords.

use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::adapt::values::line;
use crate::document::{Directive, Word};
use std::collections::BTreeMap;
use twinsite_model::spec::BasicAuthSpec;

/// `basic_auth [<matcher>] [bcrypt [REALM]] { USER HASH ... }`.
pub(crate) fn read(
    directive: &Directive,
    arguments: &[Word],
    notes: &mut Diagnostics,
) -> Option<BasicAuthSpec> {
    let (Some(lines), 0..=2) = (&directive.block, arguments.len()) else {
        return line::usage_error(directive, "basic_auth { USER HASH }", notes);
    };
    if let Some(other) = arguments
        .first()
        .filter(|algorithm| algorithm.text != "bcrypt")
    {
        return line::unknown(
            "algorithm",
            other,
            "hash the passwords with `htpasswd -nB USER`",
            notes,
        );
    }

    let mut users = BTreeMap::new();
    for one in lines {
        let hash = line::one(one, "USER HASH", notes)?;
        if let Some(word) = [&one.name, hash]
            .into_iter()
            .find(|word| word.text.contains("{env.") || word.text.contains("{file."))
        {
            let what = "Caddy replaces this placeholder when it runs, and twinsite cannot";
            return notes.error(
                &word.place,
                what,
                "write the value, or `{$NAME}`, which `adapt` takes from its environment",
            );
        }

        // This is `$2` in base64, as Caddy before 2.6 printed it.
        if hash.text.starts_with("JDJ") {
            return notes.error(
                &hash.place,
                "the hash is in base64",
                "decode it with `base64 -d`",
            );
        }
        if users
            .insert(one.name.text.clone(), hash.text.clone())
            .is_some()
        {
            let what = format!("the user `{}` appears twice", shown(&one.name.text));
            return notes.error(&one.name.place, what, "remove one line");
        }
    }

    Some(BasicAuthSpec {
        realm: arguments.get(1).map(|realm| realm.text.clone()),
        users,
    })
}
