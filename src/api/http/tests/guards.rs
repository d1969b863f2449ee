//! Tests that a write with an unreadable precondition is refused, with an error that names the precondition.

use super::*;

const ITEMS: &str = r#"{"Items":{"k":"v"}}"#;

/// The status and the text of a refusal; `None` for a plan that does something.
fn refused(line: &str, body: &str) -> Option<(u16, String)> {
    match plan_of(line, body) {
        Plan::Reply(reply) => Some((reply.status, String::from_utf8(reply.body).unwrap())),
        _ => None,
    }
}

fn check(line: &str, body: &str, name: &str) {
    let (status, text) = refused(line, body).unwrap_or_else(|| panic!("{line} {body} is not refused"));
    assert!(status == 400 && text.contains(name), "{line} {body}: {status} {text}");
}

#[test]
fn query_guard_must_be_a_single_number_or_absent() {
    let writes = [
        ("PUT /v1/var/a", ITEMS, &["cas", "fence"][..]),
        ("POST /v1/var/a", ITEMS, &["cas", "fence"]),
        ("DELETE /v1/var/a", "", &["cas", "fence"]),
        ("PUT /v1/operator/autopilot/configuration", "{}", &["cas"]),
        ("PUT /v1/operator/scheduler/configuration", "{}", &["cas"]),
    ];
    for (line, body, names) in writes {
        assert_eq!(refused(line, body), None, "{line}");
        for name in names {
            assert_eq!(refused(&format!("{line}?{name}=5"), body), None, "{line} {name}");
            for value in
                ["", "=", "=-1", "=+5", "=5.0", "=5e0", "=0x5", "=%205", "=18446744073709551616", "=null", "=5&NAME=5"]
            {
                check(&format!("{line}?{name}{}", value.replace("NAME", name)), body, name);
            }
            check(&format!("{line}?{}=5", name.to_uppercase()), body, name);
        }
    }
}

#[test]
fn a_guard_is_refused_where_none_is_taken() {
    for (line, body) in [
        ("PUT /v1/namespace/a", r#"{"Name":"a"}"#),
        ("PUT /v1/acl/policy/a", r#"{"Name":"a"}"#),
        ("DELETE /v1/acl/policy/a", ""),
        ("PUT /v1/node/a/eligibility", r#"{"Eligibility":"eligible"}"#),
        ("PUT /v1/holdfast/txn", r#"{"Ops":[]}"#),
    ] {
        assert_eq!(refused(line, body), None, "{line}");
        check(&format!("{line}?cas=5"), body, "cas");
        check(&format!("{line}?fence=5"), body, "fence");
    }
    check("PUT /v1/var/a?lock-renew&fence=5", r#"{"Lock":{"ID":"l"}}"#, "fence");
    check("DELETE /v1/var/a?lock-release", "", "lock-release");
}

#[test]
fn write_with_miscased_or_conflicting_parameters_is_refused() {
    for query in
        ["Namespace=b", "REGION=b", "Lock-Acquire", "Keep-Items", "namespace=a&namespace=b", "region=a&region=b"]
    {
        let name = query.split(['=', '&']).next().unwrap().to_lowercase();
        check(&format!("PUT /v1/var/a?{query}"), ITEMS, &name);
    }
    assert_eq!(refused("PUT /v1/var/a?namespace=a&namespace=a", ITEMS), None);
    // A read is answered as by the peer.
    assert_eq!(refused("GET /v1/var/a?Namespace=b&cas=", ""), None);
}

#[test]
fn a_misspelled_parameter_is_refused() {
    for (query, meant) in [
        ("lock-acquire&keep_items", "keep-items"),
        ("lock_acquire", "lock-acquire"),
        ("lockRelease", "lock-release"),
        ("lock-acquire&keep-item", "keep-items"),
        ("namspace=prod", "namespace"),
        ("fense=5", "fence"),
    ] {
        check(&format!("PUT /v1/var/a?{query}"), ITEMS, &format!("write {meant}"));
    }
}

#[test]
fn a_fence_in_the_body_guards_a_write_of_items() {
    const FENCED: &str = r#"{"Items":{"k":"v"},"Fence":5}"#;
    check_calls(&[
        ("PUT /v1/var/a", FENCED, "Variables.Apply", r#"{"Fence":5}"#),
        ("PUT /v1/var/a?cas=1", FENCED, "Variables.Apply", r#"{"Fence":5}"#),
        ("PUT /v1/var/a?fence=7", FENCED, "Variables.Apply", r#"{"Fence":7}"#),
        ("PUT /v1/var/a?lock-acquire", FENCED, "Variables.Apply", r#"{"Fence":0}"#),
    ]);
    check("PUT /v1/var/a", r#"{"Items":{"k":"v"},"Fence":"5"}"#, "Fence");
}

#[test]
fn body_guard_must_be_well_typed_and_unique() {
    let bad = [r#""5""#, "null", "-1", "5.0", "18446744073709551616", "true", "[5]", "{}"];
    for (line, before, name, after) in [
        ("PUT /v1/var/a", r#"{"Items":{"k":"v"},"#, "ModifyIndex", "}"),
        ("PUT /v1/namespace/a", r#"{"Name":"a","#, "ModifyIndex", "}"),
        ("PUT /v1/acl/policy/a", r#"{"Name":"a","#, "ModifyIndex", "}"),
        ("PUT /v1/operator/autopilot/configuration", "{", "ModifyIndex", "}"),
        ("PUT /v1/operator/scheduler/configuration", "{", "ModifyIndex", "}"),
        ("PUT /v1/holdfast/txn", r#"{"Ops":[{"Op":"cas","Var":{"Path":"a","#, "ModifyIndex", "}}]}"),
        ("PUT /v1/holdfast/txn", r#"{"Ops":[{"Op":"cas","Var":{"Path":"a"},"#, "Fence", "}]}"),
    ] {
        assert_eq!(refused(line, &format!(r#"{before}"{name}":5{after}"#)), None, "{line} {name}");
        for value in bad {
            check(line, &format!(r#"{before}"{name}":{value}{after}"#), name);
        }
        check(line, &format!(r#"{before}"{name}":5,"{}":0{after}"#, name.to_lowercase()), name);
    }
    for lock in [r#"{"ID":""}"#, r#"{"ID":null}"#, r#"{"ID":5}"#, r#"{"ID":"l","id":""}"#, "{}"] {
        check("PUT /v1/var/a", &format!(r#"{{"Items":{{"k":"v"}},"Lock":{lock}}}"#), "ID");
        check(
            "PUT /v1/holdfast/txn",
            &format!(r#"{{"Ops":[{{"Op":"set","Var":{{"Path":"a","Lock":{lock}}}}}]}}"#),
            "ID",
        );
    }
}

#[test]
fn transaction_with_unknown_fields_is_refused() {
    let with =
        |op: &str, var: &str, top: &str| format!(r#"{{"Ops":[{{"Op":"set","Var":{{"Path":"a"{var}}}{op}}}]{top}}}"#);
    let line = "PUT /v1/holdfast/txn";
    let read = r#","namespace":"n","CreateIndex":1,"CreateTime":2,"ModifyTime":"3""#;
    assert_eq!(refused(line, &with("", read, "")), None, "a variable as it was read");
    for (op, var, top, name) in [
        (r#","Fense":5"#, "", "", "Fense"),
        ("", r#","Fence":5"#, "", "Fence"),
        ("", r#","ModifiIndex":5"#, "", "ModifiIndex"),
        ("", "", r#","Namespace":"n""#, "Namespace"),
        ("", "", r#","Fence":5"#, "Fence"),
        ("", r#","Path":"b""#, "", "Path"),
    ] {
        check(line, &with(op, var, top), name);
    }
    for (ops, text) in [
        (r#"[{"Var":{"Path":"a"}}]"#, "write 1: it has no \"Op\""),
        (r#"[{"Op":"set","Var":{"Path":"a"}},{"Op":"set"}]"#, "write 2: it has no \"Var\""),
        (r#"[{"Op":"set","Var":{}}]"#, "write 1: its variable has no \"Path\""),
    ] {
        assert_eq!(refused(line, &format!(r#"{{"Ops":{ops}}}"#)), Some((400, text.to_owned())));
        assert_eq!(read_ops(ops.as_bytes()), Err(text.to_owned()));
    }
    // The file's contents may be secret.
    for secret in ["73317", "true", "[73317]", "null"] {
        let error = read_ops(format!(r#"[{{"Op":"set","Var":{{"Path":"a","Items":{{"k":{secret}}}}}}}]"#).as_bytes());
        let error = error.unwrap_err();
        assert!(error.contains("expected a string") && !error.contains("73317") && !error.contains("true"), "{error}");
    }
    assert!(read_ops(b"[] x").is_err());
}
