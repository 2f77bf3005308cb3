//! Pod bandwidth limits.

use std::{io::Write, net::TcpListener, time::Duration};

use super::*;

/// One second of traffic at the pods' limit of 4 Mbit/s.
const TRANSFER_BYTES: usize = 500_000;

/// Times the transfer of `TRANSFER_BYTES` between two namespaces.
#[expect(clippy::disallowed_methods, reason = "the test measures real time")]
fn time_transfer(from: &Netns, to: &Netns, ip: IpAddr) -> Duration {
    let listener = to.spawn_inside(move || TcpListener::bind((ip, 0)).unwrap()).join().unwrap();
    let (address, started) = (listener.local_addr().unwrap(), std::time::Instant::now());
    let mut sending =
        from.spawn_inside(move || TcpStream::connect_timeout(&address, TEST_TIMEOUT).unwrap()).join().unwrap();
    let sender = std::thread::spawn(move || sending.write_all(&vec![7; TRANSFER_BYTES]).unwrap());
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    assert_eq!(stream.read_to_end(&mut Vec::new()).unwrap(), TRANSFER_BYTES);
    sender.join().unwrap();
    started.elapsed()
}

fn limited_pod(node: &Node, name: &str, direction: &str) -> (Netns, IpAddr) {
    let netns = Netns::new(name);
    let annotations = json!({format!("kubernetes.io/{direction}-bandwidth"): "4M"});
    let ips = node.attach_as(&netns, json!({"uid": name, "annotations": annotations}));
    (netns, ips.first())
}

#[test]
fn bandwidth_is_limited_and_cleaned_up() {
    let mut lan = Lan::new();
    let unlimited = lan.a.pod("free");
    let host = Arc::clone(&lan.a.host);
    // Each limit is a token bucket (tbf) qdisc on the host. An egress limit also needs an ifb device.
    let tbf_count = || host.netns.exec("tc", "qdisc show").text.matches("qdisc tbf").count();
    let ifbs = || host.netns.ip("-o link show type ifb").matches("mk8").count();
    assert_eq!((tbf_count(), ifbs()), (0, 0));

    let ((receiver, ip), (sender, sender_ip)) =
        (limited_pod(&lan.a, "in", "ingress"), limited_pod(&lan.a, "out", "egress"));
    assert_eq!((tbf_count(), ifbs()), (2, 1), "each is limited in one direction only");
    for pod in [&receiver, &sender] {
        assert!(!pod.exec("tc", "qdisc show").text.contains("tbf"), "no qdisc is inside the pod's namespace");
    }
    // Everything after the first burst is throttled.
    let min_duration = Duration::from_millis(800);
    for elapsed in
        [time_transfer(&unlimited.netns, &receiver, ip), time_transfer(&sender, &unlimited.netns, unlimited.ip.into())]
    {
        assert!(elapsed > min_duration, "{elapsed:?}");
    }

    // One pod exits while no agent runs, one under the next agent, and one when the node is removed.
    let ((exited, _), _last) = (limited_pod(&lan.a, "gone", "egress"), limited_pod(&lan.a, "last", "egress"));
    lan.a.with_netdata(|netdata| async move { netdata.stop().await });
    lan.a.netdata = None;
    drop(exited);
    lan.a.start(&lan.api);
    assert_eq!(ifbs(), 2);
    sender.serve("out", 8080);
    unlimited.netns.connect_until_all_reply((sender_ip, 8080), &["out"]);
    lan.a.with_netdata(|netdata| async move { netdata.detach("out").await.unwrap() });
    eventually("the pod's ifb device is deleted", || if ifbs() == 1 { Ok(()) } else { Err(ifbs().to_string()) });
    lan.a.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    assert_eq!((tbf_count(), ifbs()), (0, 0));
}
