//! v2 discovery: the members of a new cluster register below a URL of another cluster. A real etcd 3.4 can be this
//! cluster, and reports the same errors.

use lockstep_host::net::initial_cluster::bootstrap_of;
use lockstep_server::config;
use lockstep_server::config::proxy::Mode;

use super::{check_cluster, discover_with};
use crate::config::flags::complaint;
use crate::util::cluster::{Cluster, Kind};
use crate::util::http::http_get;
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::lockstepd;
use crate::util::wait::eventually;
use crate::v2::client::ask;

/// Starts a discovery service. Returns it with the URL of the directory of its tokens.
fn service(kind: Kind) -> Option<(Cluster, String)> {
    let service = Cluster::start_with(kind, 1, &["--enable-v2"])?;
    let url = format!("{}/v2/keys/tokens", service.members[0].client_url());
    Some((service, url))
}

fn write(service: &Cluster, path: &str, value: &str) {
    let target = format!("/v2/keys/tokens/{path}");
    let answer = ask(&service.members[0].client_url(), "PUT", &target, &format!("value={value}"));
    assert_eq!(answer.status, 201, "{answer:?}");
}

#[test]
fn three_members_form_a_cluster_and_the_fourth_becomes_a_proxy() {
    let (service, url) = service(Kind::Lockstepd).expect("our program");
    write(&service, "t/_config/size", "3");
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 4, &["--enable-v2"]).expect("our program");
    for i in 0..4 {
        discover_with(&mut cluster, i, &[format!("--discovery={url}/t")]);
    }
    // A member that is restarted while it waits for the others keeps its place.
    let mut waits = 0;
    for _ in 0..2 {
        cluster.members[0].kill();
        cluster.members[0].spawn();
        let count = || cluster.members[0].log().matches("waiting for peers").count();
        eventually("the member waits", || count() > waits);
        waits = count();
    }
    let mut fourth = cluster.members.pop().expect("the fourth member");
    cluster.members[1..].iter_mut().for_each(|member| member.spawn());
    cluster.members.iter_mut().for_each(|member| member.wait_ready());
    check_cluster(&cluster);

    let own = fourth.client_url();
    for _ in 0..2 {
        fourth.restart();
        let (status, page) = http_get(&own, "/v2/config/local/proxy").expect("a proxy");
        assert!(status == 200 && cluster.members.iter().all(|member| page.contains(&member.client_url())), "{page}");
        assert!(ask(&own, "PUT", "/v2/keys/a", "value=1").status < 300);
    }
    assert!(fourth.log().contains("discovery cluster is full, falling back to proxy"), "{}", fourth.log());
    fourth.kill();

    let data_dir = fourth.data_dir.with_file_name("late.etcd");
    fourth.switch_to(Kind::Lockstepd, &data_dir);
    fourth.add_flags(&["--discovery-fallback=exit"]);
    fourth.spawn();
    assert!(!fourth.wait_end().success());
    assert!(fourth.log().contains("failed to join discovery cluster (discovery: cluster is full)"), "{}", fourth.log());

    // A proxy can find its cluster in the same way. Then the members do not need the service any more.
    fourth.add_flags(&["--proxy=readonly"]);
    fourth.restart();
    assert_eq!(ask(&own, "PUT", "/v2/keys/a", "value=1").status, 501);
    drop(service);
    cluster.members[0].restart();
    check_cluster(&cluster);
}

/// The service gets each request as a proxy does: with its whole URL. Nobody listens at the address in this URL.
#[test]
fn an_http_proxy_leads_to_the_service() {
    let (service, _) = service(Kind::Lockstepd).expect("our program");
    write(&service, "t/_config/size", "1");
    let nobody = Port::reserve();
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("our program");
    let proxy = service.members[0].client_url().replace("http://", "");
    let flags = [format!("--discovery={}/v2/keys/tokens/t", nobody.url()), format!("--discovery-proxy={proxy}")];
    discover_with(&mut cluster, 0, &flags);
    cluster.members[0].restart();
    check_cluster(&cluster);
}

#[test]
fn errors_are_those_of_etcd() {
    let own = "http://127.0.0.1:1";
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V34)] {
        let Some((service, url)) = service(kind) else { continue };
        // Each program has its own tokens, because some of the attempts register the member.
        for (directory, program) in [("a", Some(lockstepd())), ("b", Etcd::V34.program("etcd"))] {
            let Some(program) = program else { continue };
            let url = format!("{url}/{directory}");
            let write = |path: &str, value: &str| write(&service, &format!("{directory}/{path}"), value);
            let sizes = [("text", "three"), ("zero", "0"), ("url", "2"), ("name", "2"), ("full", "1"), ("id", "2")];
            sizes.iter().for_each(|(token, size)| write(&format!("{token}/_config/size"), size));
            write("url/1", "b=nonsense");
            write("name/1", "m0=http://127.0.0.1:2");
            write("full/1", "b=http://127.0.0.1:2");
            // The ID of a member depends on its URLs and on the token, but not on its name.
            let id = bootstrap_of("m0", own, &format!("m0={own}"), &format!("{url}/id")).expect("an ID").local_id;
            write(&format!("id/{id:x}"), &format!("other={own}"));
            let cases = [
                (format!("{url}/none"), "100: Key not found (/tokens/"),
                (format!("{url}/text"), "discovery: size key is bad"),
                (format!("{url}/zero"), "discovery: size key is bad"),
                (format!("{url}/url"), "discovery: invalid URL"),
                (format!("{url}/name"), "discovery: found duplicate name"),
                (format!("{url}/id"), "discovery: found duplicate id"),
                (format!("{url}/full"), "discovery: cluster is full"),
                (format!("{}/none", service.members[0].client_url()), "discovery: bad discovery endpoint"),
            ];
            for (url, expected) in cases {
                // etcd panics if the size is zero.
                if directory == "b" && url.ends_with("zero") {
                    continue;
                }
                let words = format!(
                    "$FREE --logger=zap --log-outputs=stderr --name m0 --initial-advertise-peer-urls {own} \
                     --discovery-fallback=exit --discovery {url}"
                );
                let (code, error) = complaint(&program, &words, &[]);
                assert!(code == Some(1) && error.contains(expected), "{kind:?} {program:?} {url}: {code:?} {error}");
            }
        }
    }
}

#[test]
fn flags_that_do_not_fit_together_are_refused() {
    const SEVERAL: &str = "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                           \"discovery\" or \"discovery-srv\"";
    let programs = [Some(lockstepd()), Etcd::V34.program("etcd")];
    for program in programs.iter().flatten() {
        for (flags, expected) in [
            ("--initial-cluster default=http://h:1", SEVERAL),
            ("--discovery-srv x", SEVERAL),
            (
                "--initial-cluster-state existing",
                "discovery URL should not be set when joining existing initial cluster",
            ),
        ] {
            let words = format!("$FREE --logger=zap --log-outputs=stderr --discovery http://127.0.0.1:1/t {flags}");
            assert_eq!(complaint(program, &words, &[]), (Some(1), expected.to_owned()), "{program:?} {flags}");
        }
    }
}

#[test]
fn a_proxy_needs_no_advertised_urls() {
    let load = |flags: &str| {
        let flags: Vec<String> = flags.split(' ').map(str::to_owned).collect();
        config::load(&flags, &[]).map(|loaded| loaded.config)
    };
    let advertised = |flags: &str| load(flags).expect("flags").advertise_client_urls[0].to_string();
    let listen = "--listen-client-urls=http://127.0.0.1:7";
    assert!(load(listen).is_err());
    assert_eq!(advertised(&format!("{listen} --proxy=on")), "http://127.0.0.1:7");
    assert_eq!(advertised(&format!("{listen} --discovery=http://h:1/t")), "http://127.0.0.1:7");
    assert!(load(&format!("{listen} --discovery=http://h:1/t --discovery-fallback=exit")).is_err());

    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("c.yml");
    std::fs::write(&path, "name: p\nproxy: on\nproxy-read-timeout: 7\n").expect("a file");
    let proxy = load(&format!("--config-file={}", path.display())).expect("a configuration").proxy;
    assert_eq!((proxy.mode, proxy.read_timeout.map(|limit| limit.as_millis())), (Mode::On, Some(7)));
}
