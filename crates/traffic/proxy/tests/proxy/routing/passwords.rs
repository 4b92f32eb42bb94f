//! `basic_auth`.

use super::files::serving;
use super::routes::header;
use crate::fixture::{ask, get};
use base64::prelude::{BASE64_STANDARD, Engine};

#[tokio::test]
async fn only_the_right_password_opens_a_path_in_any_spelling() {
    // The hash of `U*U` from `crypt(3)`.
    let hash = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
    let (proxy, _folder) = serving(&format!(
        "{{ name = 'closed', path = '/private/keys/*', respond.status = 403 }}, {{ name = \
         'staff', path = '/private/*', basic_auth.users.anna = '{hash}', files.root = ROOT }}, \
         {{ name = 'public', files.root = ROOT }}"
    ))
    .await;
    let refused = ask(proxy.own, &get("/private/a.txt")).await;
    assert_eq!(
        header(&refused, "www-authenticate"),
        ["Basic realm=\"restricted\""]
    );

    for (path, login, status) in [
        ("/private/a.txt", "anna:U*V", "401"),
        ("/private/a.txt", "ben:U*U", "401"),
        ("/private/a.txt", "anna:U*U", "200"),
        ("/private/a.txt", "anna:U*U", "200"),
        ("/private/a.txt", "anna:", "401"),
        ("/private/a.txt", "ben:U*U", "401"),
        ("//%70rivate%2fa.txt", "", "401"),
        ("/private;a/a.txt", "", "401"),
        ("/private;a/keys%5Cb", "anna:U*U", "403"),
        ("/digits.txt", "", "200"),
    ] {
        let lines = format!(
            "Authorization: Basic {}\r\nHost",
            BASE64_STANDARD.encode(login)
        );
        assert_eq!(
            &ask(proxy.own, &get(path).replace("Host", &lines)).await[9..12],
            status,
            "{path} {login}"
        );
    }
}

#[tokio::test]
async fn probes_need_no_password_also_on_a_closed_host() {
    let (proxy, _folder) = serving("{ name = 'closed', respond.status = 403 }").await;
    assert_eq!(&ask(proxy.own, &get("/")).await[9..12], "403");
    assert_eq!(
        &ask(proxy.own, &get("/.well-known/twinsite")).await[9..12],
        "200"
    );
}
