//! Pod bandwidth limits.

use std::{io::Write, net::TcpListener, time::Duration};

use super::*;

/// A second's worth at 4M.
const BYTES: usize = 500_000;

/// Times the transfer of `BYTES` between two namespaces.
#[expect(clippy::disallowed_methods, reason = "it is about the clock")]
fn time(from: &Netns, to: &Netns, ip: IpAddr) -> Duration {
    let listener = to.inside(move || TcpListener::bind((ip, 0)).unwrap()).join().unwrap();
    let (address, begun) = (listener.local_addr().unwrap(), std::time::Instant::now());
    let mut sending = from.inside(move || TcpStream::connect_timeout(&address, TEST_TIMEOUT).unwrap()).join().unwrap();
    let sender = std::thread::spawn(move || sending.write_all(&vec![7; BYTES]).unwrap());
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    assert_eq!(stream.read_to_end(&mut Vec::new()).unwrap(), BYTES);
    sender.join().unwrap();
    begun.elapsed()
}

fn limited(node: &Node, name: &str, direction: &str) -> (Netns, IpAddr) {
    let netns = Netns::new(name);
    let annotations = json!({format!("kubernetes.io/{direction}-bandwidth"): "4M"});
    let ips = node.attach_as(&netns, json!({"uid": name, "annotations": annotations}));
    (netns, ips.first())
}

#[test]
fn bandwidth_is_limited_and_cleaned_up() {
    let mut lan = Lan::new();
    let free = lan.a.pod("free");
    let host = Arc::clone(&lan.a.host);
    let buckets = || host.netns.exec("tc", "qdisc show").text.matches("qdisc tbf").count();
    let ifbs = || host.netns.ip("-o link show type ifb").matches("mk8").count();
    assert_eq!((buckets(), ifbs()), (0, 0));

    let ((receiver, ip), (sender, sender_ip)) = (limited(&lan.a, "in", "ingress"), limited(&lan.a, "out", "egress"));
    assert_eq!((buckets(), ifbs()), (2, 1), "each is limited in one direction only");
    for pod in [&receiver, &sender] {
        assert!(!pod.exec("tc", "qdisc show").text.contains("tbf"), "there is nothing that the pod could delete");
    }
    // Everything after the first burst is throttled.
    let least = Duration::from_millis(800);
    for took in [time(&free.netns, &receiver, ip), time(&sender, &free.netns, free.ip.into())] {
        assert!(took > least, "{took:?}");
    }

    // One pod exits while no agent runs, one under the next agent, and one when the node is removed.
    let ((gone, _), _last) = (limited(&lan.a, "gone", "egress"), limited(&lan.a, "last", "egress"));
    lan.a.with(|netdata| async move { netdata.stop().await });
    lan.a.netdata = None;
    drop(gone);
    lan.a.start(&lan.api);
    assert_eq!(ifbs(), 2);
    sender.serve("out", 8080);
    free.netns.call_all((sender_ip, 8080), &["out"]);
    lan.a.with(|netdata| async move { netdata.detach("out").await.unwrap() });
    eventually("its device is gone", || if ifbs() == 1 { Ok(()) } else { Err(ifbs().to_string()) });
    lan.a.with(|netdata| async move { netdata.remove_all().await.unwrap() });
    assert_eq!((buckets(), ifbs()), (0, 0));
}
