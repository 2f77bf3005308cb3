//! Cluster DNS, queried from pods and from the host.

use super::*;

/// Runs a UDP name server that returns one fixed address.
fn name_server(netns: &Netns, ip: Ipv4Addr) {
    let (ready, wait) = mpsc::channel();
    netns.spawn_inside(move || {
        let socket = UdpSocket::bind((ip, 53)).unwrap();
        ready.send(()).unwrap();
        let mut buffer = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            // The question: labels up to an empty one, then type and class.
            let name_len = buffer[12..length].iter().position(|b| *b == 0).unwrap();
            let mut response = buffer[..12 + name_len + 5].to_vec();
            // The header: a response without error, with one question and one answer. Then an A record for the
            // question's name.
            response[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0]);
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 33]);
            socket.send_to(&response, from).unwrap();
        }
    });
    wait.recv().unwrap();
}

#[test]
fn resolves_and_forwards_names() {
    let lan = Lan::new();
    let pod = lan.a.pod("pod-a");
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SERVICES, service("headless", json!({"clusterIP": "None"})));
    lan.api.put(SLICES, slice("headless", &[("10.244.2.7", "node-b"), ("10.244.1.9", "node-a")]));
    let dig = |netns: &Netns, args: &str| {
        let Output { success, text } = netns.exec("dig", &format!("@{DNS} +time=2 +tries=1 {args}"));
        assert!(success, "{text}");
        text
    };
    eventually("the Service name resolves", || match dig(&pod.netns, "+short web.default.svc.cluster.local").trim() {
        "10.96.1.1" => Ok(()),
        other => Err(other.to_owned()),
    });
    let sorted = |text: &str| {
        let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
        lines.sort_unstable();
        lines.concat()
    };
    for (args, expected) in [
        ("+short +tcp WEB.default.svc.Cluster.Local", "10.96.1.1\n"),
        ("+short web.default.svc.cluster.local AAAA", ""),
        ("+short _web._tcp.web.default.svc.cluster.local SRV", "0 100 80 web.default.svc.cluster.local.\n"),
        ("+short +nottlid headless.default.svc.cluster.local", "10.244.1.9\n10.244.2.7\n"),
        ("+short 10-244-2-7.headless.default.svc.cluster.local", "10.244.2.7\n"),
        ("+short 10-1-2-3.default.pod.cluster.local", "10.1.2.3\n"),
        ("+short node-b", "192.168.77.2\n"),
        ("+short -x 10.96.1.1", "web.default.svc.cluster.local.\n"),
        ("+short -x 10.244.2.7", "10-244-2-7.headless.default.svc.cluster.local.\n"),
    ] {
        for netns in [&pod.netns, &lan.b.host.netns] {
            eventually(args, || match sorted(&dig(netns, args)) {
                text if text == expected => Ok(()),
                text => Err(text),
            });
        }
    }
    // Records rotate, because many clients use only the first.
    for first in ["10.244.1.9", "10.244.2.7"] {
        eventually("each record is rotated to the front", || {
            match dig(&pod.netns, "+short headless.default.svc.cluster.local") {
                text if text.starts_with(first) => Ok(()),
                text => Err(text),
            }
        });
    }
    let missing = dig(&pod.netns, "nothing.default.svc.cluster.local");
    assert!(missing.contains("status: NXDOMAIN") && missing.contains("SOA"), "{missing}");

    // Other names are forwarded: first with no reachable upstream, then with the one in `--resolv-conf`.
    let host = &lan.b.host.netns;
    let failed = dig(host, "example.com");
    assert!(failed.contains("status: SERVFAIL"), "{failed}");
    name_server(host, Ipv4Addr::new(127, 0, 0, 53));
    std::fs::write(lan.b.config().resolv_conf, "nameserver 127.0.0.53\n").unwrap();
    assert_eq!(dig(host, "+short example.com"), "192.0.2.33\n");
    lan.api.put(SERVICES, service("out", json!({"type": "ExternalName", "externalName": "example.com"})));
    eventually("an alias is followed", || match dig(host, "+short out.default.svc.cluster.local") {
        text if text == "example.com.\n192.0.2.33\n" => Ok(()),
        text => Err(text),
    });
    // CNAME chains are followed, and a loop ends after 8 records (`MAX_CNAME_CHAIN`).
    let name =
        |name: &str| json!({"type": "ExternalName", "externalName": format!("{name}.default.svc.cluster.local")});
    for (alias, target) in [("outer", "out"), ("loop-a", "loop-b"), ("loop-b", "loop-a")] {
        lan.api.put(SERVICES, service(alias, name(target)));
    }
    eventually("aliases are followed", || match dig(host, "+short outer.default.svc.cluster.local") {
        text if text == "out.default.svc.cluster.local.\nexample.com.\n192.0.2.33\n" => Ok(()),
        text => Err(text),
    });
    let loop_response = dig(host, "loop-a.default.svc.cluster.local");
    assert!(loop_response.contains("status: NOERROR") && loop_response.contains("ANSWER: 8,"), "{loop_response}");

    // Without egress to DNS, a pod resolves only the cluster's names.
    name_server(&lan.a.host.netns, Ipv4Addr::new(127, 0, 0, 53));
    std::fs::write(lan.a.config().resolv_conf, "nameserver 127.0.0.53\n").unwrap();
    lan.api.put(PODS, json!({"metadata": {"name": "pod-a", "namespace": "default", "uid": "pod-a"}}));
    for (egress, status) in [(json!([{"ports": [{"port": 53, "protocol": "UDP"}]}]), "NOERROR"), (json!([]), "REFUSED")]
    {
        let spec = json!({"policyTypes": ["Egress"], "egress": egress});
        let policy = json!({"metadata": {"name": "p", "namespace": "default", "uid": "p"}, "spec": spec});
        lan.api.put("/apis/networking.k8s.io/v1/networkpolicies", policy);
        for args in ["example.com", "out.default.svc.cluster.local"] {
            eventually(args, || match dig(&pod.netns, args) {
                text if text.contains(&format!("status: {status}")) => Ok(()),
                text => Err(text),
            });
        }
    }
    let no_data = dig(&pod.netns, "web.default.svc.cluster.local AAAA");
    assert!(no_data.contains("status: NOERROR") && no_data.contains("SOA") && no_data.contains("aa"), "{no_data}");
}
