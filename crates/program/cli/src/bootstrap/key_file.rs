//! Reads credentials in the forms in which people keep them: a bare value, the lines of an
//! environment file, or the sections of an INI file. No error repeats a secret.

use std::collections::BTreeMap;

/// The values of one section, by their keys in lower case.
pub(super) type Section<'a> = BTreeMap<String, &'a str>;

/// Returns the lines that are neither empty nor comments.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with(['#', ';']))
}

/// Removes the quotes around a value, and a comment behind it.
fn bare(value: &str) -> &str {
    let value = value.trim();
    for quote in ['"', '\''] {
        if let Some((inner, _)) = value
            .strip_prefix(quote)
            .and_then(|it| it.split_once(quote))
        {
            return inner;
        }
    }

    let comments = [" #", " ;", "\t#", "\t;"].map(|start| value.find(start));
    let end = comments.into_iter().flatten().min();
    value[..end.unwrap_or(value.len())].trim_end()
}

/// Reads `KEY=VALUE` or `KEY: VALUE`, also after the shell's `export`.
fn assignment(line: &str) -> Option<(String, &str)> {
    let line = line.strip_prefix("export ").unwrap_or(line);
    let (key, value) = line.split_once(['=', ':'])?;
    Some((key.trim().to_ascii_lowercase(), bare(value)))
}

/// Returns the sections by their names. The keys before the first header have the empty name.
pub(super) fn sections(text: &str) -> BTreeMap<&str, Section<'_>> {
    let mut sections = BTreeMap::<_, Section<'_>>::new();
    let mut name = "";
    for line in lines(text) {
        if let Some((header, _)) = line.strip_prefix('[').and_then(|it| it.rsplit_once(']')) {
            name = header.trim();
        } else if let Some((key, value)) = assignment(line) {
            sections.entry(name).or_default().insert(key, value);
        }
    }
    sections
}

/// Returns the file's only line, if it has one.
pub(super) fn only_line(text: &str) -> Option<&str> {
    match lines(text).collect::<Vec<_>>()[..] {
        [line] => Some(bare(line)),
        _ => None,
    }
}

/// Returns an API token: the file's only word, or the value of its only key for a token.
pub(super) fn token(text: &str) -> Result<&str, String> {
    let assigned = lines(text).filter_map(assignment);
    let tokens = assigned.filter(|(key, _)| key.ends_with("token"));
    let token = match tokens.map(|(_, value)| value).collect::<Vec<_>>()[..] {
        [] => only_line(text),
        [token] => Some(token),
        _ => return Err("the file has several tokens; keep only the one for this zone".to_owned()),
    };

    let is_token = |text: &&str| is_plain(text) && !text.contains(['=', '\'']);
    let problem = "write the API token into the file, alone or as `API_TOKEN=...`";
    token.filter(is_token).ok_or_else(|| problem.to_owned())
}

/// Returns the endpoint that an `ovh.conf` selects, and the keys for that endpoint. The file may
/// also have the variables of OVH's libraries, such as `OVH_ENDPOINT`.
pub(super) fn ovh_login(text: &str) -> Result<(Option<&str>, Section<'_>), String> {
    let mut sections = sections(text);
    for section in sections.values_mut() {
        let keys = std::mem::take(section).into_iter();
        *section = keys
            .map(|(key, value)| (key.trim_start_matches("dns_").replace("ovh_", ""), value))
            .collect();
    }

    let mut general = sections.remove("").unwrap_or_default();
    general.extend(sections.remove("default").unwrap_or_default());
    let has_general_login =
        general.contains_key("application_key") || general.contains_key("client_id");

    let names: Vec<_> = sections.keys().copied().collect();
    let endpoint = match (general.get("endpoint"), &names[..]) {
        (Some(endpoint), _) => Some(*endpoint),
        (None, []) => None,
        (None, [only]) if !has_general_login => Some(*only),
        (None, _) => {
            let problem =
                "the file has several logins; choose one with `endpoint=` under [default]";
            return Err(problem.to_owned());
        }
    };

    match endpoint.and_then(|name| sections.remove(name)) {
        Some(own) => general.extend(own),
        None if has_general_login || names.is_empty() => {}
        None => {
            let problem = "the file has no section for its `endpoint`; correct that key, or add \
                 the section";
            return Err(problem.to_owned());
        }
    }
    Ok((endpoint, general))
}

/// Whether a value is one word that needs no escape in TOML.
pub(super) fn is_plain(value: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_graphic() && !"\"\\".contains(c);
    !value.is_empty() && value.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_without_its_name_and_its_quotes() {
        for text in [
            "abc-1\r\n",
            "'abc-1'",
            "\"abc-1\"\n",
            "CF_API_TOKEN=abc-1",
            "export HCLOUD_TOKEN='abc-1'  # the zone",
            "# certbot\ndns_cloudflare_api_token = abc-1\n",
            "CF_ZONE=example.org\nCF_Token=\"abc-1\"",
        ] {
            assert_eq!(token(text), Ok("abc-1"), "{text}");
        }
        for text in ["", "a b", "a\nb", "CF_API_KEY=abc", "A_TOKEN=1\nB_TOKEN=2"] {
            assert!(token(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_endpoint_selects_one_section_of_an_ovh_conf() {
        let key = |text: &str| {
            let (endpoint, login) = ovh_login(text)?;
            Ok::<_, String>(format!(
                "{} {}",
                endpoint.unwrap_or("-"),
                login["application_key"]
            ))
        };
        let europe = "[ovh-eu]\napplication_key = eu ; the shop\n";
        let canada = "[ovh-ca]\napplication_key=ca\n";
        let choice = "[default]\nendpoint=ovh-eu\n";

        assert_eq!(
            key(&[choice, europe, canada].concat()).unwrap(),
            "ovh-eu eu"
        );
        assert_eq!(
            key(&[canada, europe, choice].concat()).unwrap(),
            "ovh-eu eu"
        );
        assert_eq!(key(canada).unwrap(), "ovh-ca ca");
        assert_eq!(key("application_key=k").unwrap(), "- k");
        let variables = "export OVH_ENDPOINT=ovh-us\nexport OVH_APPLICATION_KEY='us'";
        assert_eq!(key(variables).unwrap(), "ovh-us us");

        assert!(
            key(&[europe, canada].concat())
                .unwrap_err()
                .contains("several logins")
        );
        assert!(
            key(&[choice, canada].concat())
                .unwrap_err()
                .contains("no section")
        );
    }
}
