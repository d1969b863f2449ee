//! Tests of go-sockaddr's templates.

use proptest::prelude::*;

use super::interfaces;
use crate::edge::consul::template::{self, Budget};
use crate::edge::net::interfaces::InterfaceAddress;

fn evaluate(text: &str, all: &[InterfaceAddress]) -> Result<String, &'static str> {
    template::evaluate(text, all, &mut Budget::default())
}

#[test]
fn the_usual_templates_find_their_addresses() {
    for (template, wanted) in [
        ("10.1.1.1", "10.1.1.1"),
        (r#"{{ GetInterfaceIP "eth0" }}"#, "10.0.0.5"),
        ("127.0.0.1 {{GetInterfaceIP `docker.`}}:8301", "127.0.0.1 172.17.0.1:8301"),
        (r#"{{ GetInterfaceIP "wlan0" }}"#, ""),
        (r"{{ GetInterfaceIP `^docker\w{1,15}$` }}", "172.17.0.1"),
        (r"{{ GetInterfaceIP `^\pLocker` }}", "172.17.0.1"),
        (r#"{{ GetInterfaceIPs "eth0" }}"#, "10.0.0.5 fe80::1 fd00::5"),
        ("{{- GetPrivateIP -}}", "10.0.0.5"),
        ("{{ GetPrivateIPs }}", "172.17.0.1 10.0.0.5 fd00::5"),
        ("{{ GetPublicIP }}", "9.9.9.5"),
        (
            r#"{{ GetPrivateInterfaces | include "network" "172.16.0.0/12|192.168.0.1/16" | attr "address" }}"#,
            "172.17.0.1",
        ),
        (r#"{{ GetPrivateInterfaces | exclude "type" "IPv6" | join "address" " " }}"#, "10.0.0.5 172.17.0.1"),
        (r#"{{ GetDefaultInterfaces | include "type" "ipv4" | limit 1 | attr "address" }}"#, "10.0.0.5"),
        (
            r#"{{ GetAllInterfaces | include "name" "^eth" | include "flags" "forwardable" | sort "type,-name" | attr "address" }}"#,
            "9.9.9.5",
        ),
        (r#"{{ GetAllInterfaces | include "rfc" "1918" | offset -1 | attr "name" }}"#, "eth0"),
        (r#"{{ . | include "address" "\\.5/24$" | attr "address" }}"#, "10.0.0.5"),
        (r#"{{ . | include "network" "10.0.0.0/28" | attr "address" }}"#, ""),
        (r#"{{ . | include "network" "9.0.0.0/8|10.0.0.0/8" | join "address" " " }}"#, "9.9.9.5 10.0.0.5"),
        (r#"{{ . | exclude "network" "127.0.0.0/8|172.16.0.0/12" | offset 5 | attr "address" }}"#, "127.0.0.1"),
        (r#"{{ . | include "rfc" "1122" | attr "address" }}"#, "127.0.0.1"),
        (r#"{{ . | include "name" "docker" | math "network" "-2" | attr "address" }}"#, "172.17.255.254"),
        (r#"{{ . | include "name" "eth1" | attr "first_usable" -}} :53"#, "9.9.9.1:53"),
    ] {
        assert_eq!(evaluate(template, &interfaces()).as_deref(), Ok(wanted), "{template}");
    }
}

#[test]
fn other_templates_are_refused() {
    for template in [
        "{{ GetPrivateIP",
        "{{ GetInterfaceIP }}",
        "{{ GetInterfaceIP \"eth0 }}",
        "{{ GetAllInterfaces }}",
        "{{ GetPrivateIP | limit 1 }}",
        r#"{{ GetAllInterfaces | offset 7 | attr "address" }}"#,
        "{{ with $all := GetAllInterfaces }}",
        r#"{{ GetAllInterfaces | include "colour" "red" | attr "address" }}"#,
    ] {
        assert!(evaluate(template, &interfaces()).is_err(), "{template}");
    }
}

#[test]
fn costly_templates_are_refused() {
    let many = r#"| include "type" "ip|ip|ip|ip|ip|ip|ip" "#.repeat(4);
    for (pipeline, cause) in [
        (format!(r#"{many} | join "address" "{}""#, " ".repeat(100_000)), "longer than"),
        (format!(r#"{many} | join "address" "{}""#, " ".repeat(3000)), "too much"),
        (format!(r#"{many} | include "type" "{}ip" | attr "name""#, "ip|".repeat(1000)), "too much"),
        (format!(r#"{many} | sort "{}-name" | attr "name""#, "port,".repeat(100)), "too much"),
        (format!(r#"{} | attr "name""#, r"| exclude name `\w{200}` ".repeat(100)), "too much"),
    ] {
        let refusal = evaluate(&format!("{{{{ . {pipeline} }}}}"), &interfaces()).map(|text| text.len()).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}: {pipeline:.300}");
    }
}

#[test]
fn the_templates_of_a_configuration_share_one_budget() {
    let (all, mut budget) = (interfaces(), Budget::default());
    let mut next = |text| template::evaluate(text, &all, &mut budget);
    let served = (0..2000).take_while(|_| next(r#"{{ GetInterfaceIP "eth0" }}"#).is_ok()).count();
    assert!((200..2000).contains(&served), "{served}");
    assert_eq!(next("10.1.1.1").as_deref(), Ok("10.1.1.1"));
}

#[test]
fn the_usual_templates_serve_a_machine_with_thousands_of_addresses() {
    let mut all = interfaces();
    let bridge = all.iter().find(|one| one.name.starts_with("docker")).unwrap().clone();
    all.extend(std::iter::repeat_n(bridge, 5000));
    let text = r#"{{ GetPrivateIP }} {{ GetInterfaceIP "eth0" }}"#.repeat(2);
    assert_eq!(evaluate(&text, &all).as_deref(), Ok(&*"10.0.0.5 10.0.0.5".repeat(2)));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_result_has_an_action(text in r#"(\{\{|\}\}|GetAllInterfaces|GetPrivateIP| \| |sort |offset |-9|attr |name|["`\\$ é-]){0,12}"#) {
        prop_assert!(!evaluate(&text, &interfaces()).unwrap_or_default().contains("{{"));
    }
}
