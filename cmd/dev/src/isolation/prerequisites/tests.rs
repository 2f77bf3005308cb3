use std::io::ErrorKind;

use super::*;

fn ready() -> Essentials {
    Essentials {
        uid: 1000,
        binary: "/home/o'b [1]/minik8s".to_owned(),
        os_release: "ID=ubuntu\nID_LIKE=debian\n".to_owned(),
        max_user_namespaces: Some(100),
        has_id_mappers: true,
        has_pasta: true,
        has_nft: true,
        ..Essentials::default()
    }
}

fn complete() -> Extras {
    Extras {
        uid: 1000,
        missing_modules: Vec::new(),
        has_cgroup_v2: true,
        host_controllers: words("cpu io memory pids"),
        has_systemd: true,
        has_user_manager: true,
        has_user_bus: true,
        lingers: true,
        delegated: Ok(words("cpu memory pids")),
        inotify_instances: Some(1024),
        first_unprivileged_port: Some(80),
    }
}

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

/// Asserts that one row is unmet and contains `expected`, or that none is unmet if that is empty.
fn assert_reports(rows: Vec<Requirement>, expected: &str) {
    let unmet = Vec::from_iter(rows.into_iter().filter(|row| row.name != "root").filter_map(|row| row.state.err()));
    assert_eq!(unmet.len(), usize::from(!expected.is_empty()), "{expected}: {unmet:?}");
    assert!(unmet.concat().contains(expected), "{expected}: {unmet:?}");
}

#[test]
fn each_missing_essential_has_one_remedy() {
    let denied = || Essentials { namespace_error: Some("denied".to_owned()), ..ready() };
    let on = |os_release: &str| Essentials { os_release: os_release.to_owned(), has_id_mappers: false, ..ready() };
    let taken =
        |ids: &str| Essentials { id_map_error: Some(String::new()), subordinate_ids: ids.to_owned(), ..ready() };
    for (machine, expected) in [
        (ready(), ""),
        (Essentials { apparmor_restricts_userns: true, ..ready() }, ""),
        (Essentials { apparmor_restricts_userns: true, ..denied() }, r#" "/home/o'\''b \[1\]/minik8s" flags="#),
        (Essentials { max_user_namespaces: Some(0), ..denied() }, "sysctl -w user.max_user_namespaces="),
        (Essentials { unprivileged_userns_clone: Some(0), ..denied() }, "unprivileged_userns_clone=1"),
        (Essentials { max_user_namespaces: None, ..denied() }, "CONFIG_USER_NS"),
        (denied(), "denied; if this is a container"),
        (on("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\""), "`sudo dnf install shadow-utils`"),
        (on("ID=nixos"), "on Debian and Ubuntu, run `sudo apt install uidmap`"),
        (taken(""), "echo 1000:100000:65536 "),
        (taken("b:165536:65536\n# note\na:100000:65536\nc:900000:1"), ":231072:"),
        (taken("a:165535:1\nb:231072:9"), ":165536:"),
        (Essentials { uid: 100_005, ..taken("") }, ":100006:"),
        (Essentials { has_pasta: false, ..ready() }, "; run `sudo apt install passt`"),
        (Essentials { has_nft: false, ..ready() }, "apt install nftables"),
        (Essentials { tun_error: Some(ErrorKind::PermissionDenied), ..ready() }, "chmod 666"),
        (Essentials { tun_error: Some(ErrorKind::NotFound), ..ready() }, "modprobe tun"),
    ] {
        assert_reports(rules::essentials(&machine), expected);
    }
}

#[test]
fn each_missing_extra_has_one_remedy() {
    let no_cgroup = || Extras { delegated: Err("refused".to_owned()), ..complete() };
    let no_cpu = || Extras { delegated: Ok(words("memory pids")), ..complete() };
    for (machine, expected) in [
        (complete(), ""),
        (Extras { missing_modules: vec!["veth"], ..complete() }, "cannot load veth"),
        (Extras { missing_modules: vec!["udp_diag"], ..complete() }, "UDP ports do not work at localhost"),
        (Extras { has_cgroup_v2: false, ..no_cgroup() }, "unified_cgroup_hierarchy=1"),
        (Extras { has_systemd: false, has_user_manager: false, ..no_cgroup() }, "no systemd"),
        (Extras { has_user_manager: false, lingers: false, ..no_cgroup() }, "enable-linger 1000"),
        (Extras { has_user_bus: false, ..no_cgroup() }, "dbus-user-session"),
        (no_cgroup(), "refused"),
        (no_cpu(), "cpu limits are not enforced; run `printf"),
        (Extras { host_controllers: words("memory pids"), ..no_cpu() }, "the machine itself"),
        (Extras { inotify_instances: Some(128), ..complete() }, "max_user_instances=1024"),
        (Extras { lingers: false, ..complete() }, "last session"),
        (Extras { first_unprivileged_port: Some(1024), ..complete() }, "ip_unprivileged_port_start=80"),
    ] {
        assert_reports(rules::extras(&machine), expected);
    }
}

#[test]
fn udp_diag_is_optional() {
    let rows = rules::extras(&Extras { missing_modules: vec!["udp_diag"], ..complete() });
    assert!(rows.iter().all(|row| row.state.is_ok() || row.necessity == node::preflight::Necessity::Optional));
}
