use super::*;

fn grants(rights: &[(Right, &str)], users: &[&str]) -> Grants {
    let grant = |(right, roles): &(Right, &str)| Grant {
        right: (*right).into(),
        roles: roles.split(',').map(str::to_owned).collect(),
    };
    Grants {
        rights: rights.iter().map(grant).collect(),
        users: users.iter().map(|user| (*user).to_owned()).collect(),
        namespaces: Vec::new(),
    }
}

#[test]
fn a_role_includes_those_below_it_and_no_others() {
    for (granted, role, covered) in [
        ("web", "web", true),
        ("web", "web/staging", true),
        ("web/staging", "web", false),
        ("web", "web2", false),
        ("all", "web", true),
        ("all", "*", true),
        ("*", "*", true),
        ("*", "web", false),
    ] {
        assert_eq!(covers(granted, role), covered, "{granted} covers {role}");
    }
}

#[test]
fn read_exec_and_manage_include_list_for_their_roles() {
    for right in [Right::Read, Right::Exec, Right::Manage] {
        let grants = grants(&[(right, "web")], &[]);
        assert!(grants.has(Right::List) && grants.may(Right::List, "web/a"));
        assert!(!grants.may(Right::List, "db") && !grants.may_all(Right::List) && !grants.has(Right::Run));
    }
    assert!(!grants(&[(Right::List, "all")], &[]).has(Right::Read));
}

#[test]
fn root_is_granted_by_name_only() {
    for (users, user, may) in [
        (&[][..], "nobody", true),
        (&[], "www-data", false),
        (&["www-data"], "nobody", false),
        (&["all"], "anybody", true),
        (&["all"], "root", false),
        (&["all"], "0", false),
        (&["all"], "000", false),
        (&["all", "root"], "0", true),
        (&["all"], "100", true),
    ] {
        assert_eq!(grants(&[], users).may_run_as(user), may, "{user} of {users:?}");
    }
}

#[test]
fn a_task_does_not_inherit_a_user_that_is_not_granted() {
    let anna = grants(&[], &["daemon"]);
    assert_eq!(anna.check_user("anna", None, "daemon"), Ok(None));
    assert_eq!(anna.check_user("anna", Some(""), "www-data"), Ok(Some("daemon")));
    assert_eq!(
        anna.check_user("anna", Some("www-data"), "daemon").unwrap_err().field,
        "user"
    );
}

#[test]
fn the_only_role_is_a_single_named_one() {
    for (roles, only) in [("web", Some("web")), ("web,db", None), ("all", None)] {
        assert_eq!(
            grants(&[(Right::Run, roles), (Right::Read, "ads")], &[]).only_role(),
            only
        );
    }
}

#[test]
fn a_scheduler_that_is_not_shared_needs_the_right_for_each_role() {
    let anna = grants(&[(Right::Run, "a"), (Right::List, "b")], &[]);
    let denied = |method, roles| anna.admit(method, Scope::Roles(roles)).err();
    let denied = |method, roles| denied(method, roles).map(|denied| (denied.role, denied.is_hidden));
    assert_eq!(denied("GET", &["a", "b"]), None);
    assert_eq!(denied("PUT", &["a", "b"]), Some(("b", false)));
    assert_eq!(denied("GET", &["a", "c"]), Some(("c", false)));
    assert_eq!(denied("GET", &["c"]), Some(("c", true)));
}

#[test]
fn a_shared_scheduler_admits_callers_of_any_role_that_it_serves() {
    let anna = grants(&[(Right::Run, "web/shop")], &[]);
    for (served, admitted) in [("all", true), ("web", true), ("web/shop/eu", true), ("db", false)] {
        assert_eq!(
            anna.admit("PUT", Scope::Shared(&[served])).is_ok(),
            admitted,
            "{served}"
        );
    }
    assert!(Grants::default().admit("GET", Scope::Shared(&[ALL])).is_err());
}

#[test]
fn permissions_reach_the_scheduler_unchanged() {
    let mut ask = Ask::default();
    grants(&[(Right::Exec, "a"), (Right::Run, "b")], &["daemon"]).write_to(&mut ask);
    assert_eq!(
        Grants::read_from(&ask),
        grants(&[(Right::List, "a"), (Right::Run, "b")], &["daemon"])
    );
    ask.permissions = None;
    let of_older_master = Grants::read_from(&ask);
    assert!(of_older_master.may_all(Right::List) && !of_older_master.has(Right::Read));
    assert!(of_older_master.may(Right::Run, "b") && !of_older_master.may(Right::Run, "a"));
}

#[test]
fn suggested_commands_are_complete_and_quoted() {
    let command = |right, role| {
        refusal("anna", right, role)
            .split('"')
            .nth(1)
            .map(str::to_owned)
            .unwrap()
    };
    assert_eq!(command(Right::Read, Some("*")), "proffer access grant anna read '*'");
    assert_eq!(command(Right::List, None), "proffer access grant anna list all");
    assert_eq!(command(Right::Operate, None), "proffer access grant anna operate");
    assert_eq!(shell_word("it's;$(x)"), r"'it'\''s;$(x)'");
}
