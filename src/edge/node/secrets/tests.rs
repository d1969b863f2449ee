//! Tests of the hiding of secrets.

use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proptest::prelude::*;

use super::*;

const SECRET: &str = "s3/c r'et\"&<é😀>?";

fn of(command: &[&str]) -> Secrets {
    Secrets::of_command(&command.iter().map(ToString::to_string).collect::<Vec<_>>())
}

#[test]
fn a_secret_is_hidden_in_the_usual_encodings() {
    let mut secrets = Secrets::default();
    secrets.add(SECRET);
    for encoded in [
        SECRET,
        "s3%2Fc%20r%27et%22%26%3C%C3%A9%F0%9F%98%80%3E%3F",
        "s3/c+r'et%22%26%3c%c3%a9%f0%9f%98%80%3e?",
        r#"s3\/c r'et\"\u0026\u003c\u00e9\ud83d\ude00\u003e?"#,
        r#"s3/c r'et\\\"&<é😀>?"#,
        r#"s3/c r'\''et"&<\303\251\xf0\x9f\x98\x80>?"#,
        "s3&#x2F;c r&#39;et&quot;&amp;&lt;é😀&gt;?",
        r"s3/c r&#39;et\&quot;&amp;&lt;\u00e9😀&gt;?",
        &hex::encode(SECRET),
        &URL_SAFE_NO_PAD.encode(format!("u:{SECRET}")),
        STANDARD.encode(format!("user{SECRET}")).trim_end_matches('='),
    ] {
        assert_eq!(secrets.hide(&format!("got {encoded} here"), false), "got *** here", "{encoded}");
    }
    for cut in ["s3/c r", "s3%2Fc%2", r"s3\/c r'et\"] {
        assert_eq!(secrets.hide(&format!("got {cut}"), true), "got ***", "{cut}");
    }
    assert_eq!(secrets.hide("got s3/c r", false), "got s3/c r");
}

#[test]
fn the_arguments_of_a_command_are_hidden_whole_and_in_parts() {
    for command in [
        &["curl", "--password=hunter2"][..],
        &["curl", "-u", "bob:hunter2"],
        &["mysql", "-phunter2"],
        &["curl", "-H", "Authorization: Bearer hunter2"],
        &["curl", "-H", "Authorization: Basic Ym9iOmh1bnRlcjI="],
        &["psql", "postgres://bob:hunter2@db/x"],
        &["curl", "http://db/?a=1&key=hunter%32"],
        &["env", "PGPASSWORD=hunter2", "psql"],
        &["PGPASSWORD=hunter2 psql"],
        &["/bin/sh", "-ec", "if redis-cli -a 'hunter2' ping; then echo refused; fi"],
        &["timeout", "3", "bash", "-c", "echo refused password=hunter2"],
    ] {
        assert_eq!(of(command).hide("refused: hunter2", false), "refused: ***", "{command:?}");
    }
    assert_eq!(
        of(&["curl", "--password=x"]).hide("curl: option --password=x: unknown", false),
        "curl: option ***: unknown"
    );
    assert_eq!(of(&["curl", "http://db/"]).hide("an http error", false), "an http error");
}

#[test]
fn the_credentials_of_a_request_are_hidden_in_either_form() {
    let (mut of_url, mut of_header) = (Secrets::default(), Secrets::default());
    of_url.add_url(&CheckUrl::parse("http://bob:hunter2@db/").unwrap());
    of_header.add_header("Basic Ym9iOmh1bnRlcjI=");
    for secrets in [of_url, of_header] {
        assert_eq!(secrets.hide("bob, hunter2, Ym9iOmh1bnRlcjI=", false), "***, ***, ***");
    }
}

proptest! {
    #[test]
    fn no_output_shows_an_argument(before in r"[%\\&#;ux0-9a-fé'\x22 ]{0,20}", argument in "[^*]{3,12}", is_cut: bool) {
        let shown = of(&["sh", "-c", &before, &argument]).hide(&format!("{before}{argument}{before}"), is_cut);
        prop_assert!(!shown.contains(&argument), "{shown}");
    }
}
