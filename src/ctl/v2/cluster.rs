//! The commands about members: `member` and `cluster-health`.

use std::thread::sleep;
use std::time::Duration;

use lockstep_host::golang::{json_string, quote};
use lockstep_host::net::url::Url;
use serde::Deserialize;

use super::client::{Client, Error, Limit, Member, Retry, expect, parse};
use super::http::{Request, Response};
use super::watch::end_on_interrupt;
use super::{Call, Exit, code};
use crate::{emit, emit_live};

/// The time between two checks of `cluster-health --forever`.
const PAUSE: Duration = Duration::from_secs(10);

/// The server's refusal of a request about members.
#[derive(Deserialize)]
struct Refusal {
    #[serde(default)]
    message: String,
}

pub(super) fn list(call: &Call) -> Result<(), Exit> {
    if !call.args.is_empty() {
        return Err(Exit::plain("No arguments accepted"));
    }
    let mut client = Client::open(call)?;
    let members = client.members(Limit::Total).map_err(Exit::plain)?;
    let leader = leader(&mut client).map_err(|error| Exit::plain(format!("Failed to get leader:  {error}")))?;
    let lines = members.iter().map(|Member { id, name, peer_urls, client_urls }| {
        let peer_urls = peer_urls.join(",");
        if name.is_empty() {
            return format!("{id}[unstarted]: peerURLs={peer_urls}\n");
        }
        let (client_urls, is_leader) = (client_urls.join(","), *id == leader.id);
        format!("{id}: name={name} peerURLs={peer_urls} clientURLs={client_urls} isLeader={is_leader}\n")
    });
    emit(lines.collect::<String>().as_bytes());
    Ok(())
}

pub(super) fn add(call: &Call) -> Result<(), Exit> {
    if call.args.len() != 2 {
        return Err(Exit::plain("Provide a name and a single member peerURL"));
    }
    let (name, mut client) = (call.text(0), Client::open(call)?);
    let request = Request::new("POST", "/v2/members").json(peer_urls(&[&call.text(1)])?);
    let response = change(&mut client, &request, &[201], &[409])?;
    let added: Member = parse(&response.body).map_err(Exit::plain)?;
    emit(format!("Added member named {name} with ID {} to cluster\n", added.id).as_bytes());

    let members = client.members(Limit::Total).map_err(Exit::plain)?;
    let initial = members.iter().flat_map(|member| {
        let name = if member.id == added.id { &name } else { &member.name };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let initial = initial.collect::<Vec<_>>().join(",");
    let (name, initial) = (quote(name.as_bytes()), quote(initial.as_bytes()));
    let text = format!("\nETCD_NAME={name}\nETCD_INITIAL_CLUSTER={initial}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n");
    emit(text.as_bytes());
    Ok(())
}

pub(super) fn remove(call: &Call) -> Result<(), Exit> {
    if call.args.len() != 1 {
        return Err(Exit::plain("Provide a single member ID"));
    }
    let (id, mut client) = (call.text(0), Client::open(call)?);
    let members = client.members(Limit::Total);
    let members =
        members.map_err(|error| Exit::plain(format!("Error while verifying ID against known members: {error}")))?;
    if !members.iter().any(|member| member.id == id) {
        let mut text = String::new();
        for member in members.iter().filter(|member| member.name == id) {
            text.push_str(&format!(
                "Found a member named {id}; if this is correct, please use its ID, eg:\n\t{} member remove {}\n\
                 For more details, read the documentation at https://github.com/etcd-io/etcd/blob/master/Documentation/\
                 runtime-configuration.md#remove-a-member\n\n",
                call.program, member.id,
            ));
        }
        return Err(Exit::plain(format!("{text}Couldn't find a member in the cluster with an ID of {id}.")));
    }
    let response = client.send(&Request::new("DELETE", path(&id)), Retry::All, Limit::Total);
    response.and_then(|response| expect(&response, &[204, 410])).map_err(|error| Exit {
        code: code::ERROR,
        text: format!("Received an error trying to remove member {id}: {error}"),
    })?;
    emit(format!("Removed member {id} from cluster\n").as_bytes());
    Ok(())
}

pub(super) fn update(call: &Call) -> Result<(), Exit> {
    if call.args.len() != 2 {
        let example = "0xabcd http://example.com,http://example1.com";
        return Err(Exit::plain(format!("Provide an ID and a list of comma separated peerURL ({example})")));
    }
    let (id, urls, mut client) = (call.text(0), call.text(1), Client::open(call)?);
    let urls: Vec<&str> = urls.split(',').collect();
    let request = Request::new("PUT", path(&id)).json(peer_urls(&urls)?);
    change(&mut client, &request, &[204], &[404, 409])?;
    emit(format!("Updated member with ID {id} in cluster\n").as_bytes());
    Ok(())
}

pub(super) fn health(call: &Call) -> Result<(), Exit> {
    let is_forever = call.flags.is("forever");
    if is_forever {
        end_on_interrupt();
    }
    let mut client = Client::without_sync(call)?;
    client.show_endpoints();
    let members = client.members(Limit::None).map_err(|error| {
        emit(b"cluster may be unhealthy: failed to list members\n");
        Exit::request(code::SERVER_ERROR, &error)
    })?;
    loop {
        let healthy = members.iter().filter(|member| is_healthy(&client, member)).count();
        let verdict = match healthy {
            _ if healthy == members.len() => "healthy",
            0 => "unavailable",
            _ => "degraded",
        };
        emit_live(format!("cluster is {verdict}\n").as_bytes());
        if !is_forever {
            let failed = Exit { code: code::NOT_HEALTHY, text: String::new() };
            return if healthy == members.len() { Ok(()) } else { Err(failed) };
        }
        emit_live(b"\nnext check after 10 second...\n\n");
        sleep(PAUSE);
    }
}

/// Asks a member for its health at one client URL after the other, and prints the result.
fn is_healthy(client: &Client, Member { id, client_urls, .. }: &Member) -> bool {
    let say = |text: String| emit_live(format!("{text}\n").as_bytes());
    if client_urls.is_empty() {
        say(format!("member {id} is unreachable: no available published client urls"));
        return false;
    }
    for url in client_urls {
        let answer = client
            .page(&format!("{url}/health"))
            .and_then(|response| parse::<serde_json::Value>(&response.body).map_err(|error| error.to_string()));
        match answer {
            // Old servers answer with a text, and older ones with a boolean.
            Ok(answer) if answer["health"] == "true" || answer["health"] == true => {
                say(format!("member {id} is healthy: got healthy result from {url}"));
                return true;
            }
            Ok(_) => {
                say(format!("member {id} is unhealthy: got unhealthy result from {url}"));
                return false;
            }
            Err(why) => say(format!("failed to check the health of member {id} on {url}: {why}")),
        }
    }
    say(format!("member {id} is unreachable: [{}] are all unreachable", client_urls.join(" ")));
    false
}

fn leader(client: &mut Client) -> Result<Member, Error> {
    let response = client.send(&Request::new("GET", "/v2/members/leader"), Retry::All, Limit::Total)?;
    expect(&response, &[200])?;
    parse(&response.body)
}

fn path(id: &str) -> String {
    format!("/v2/members/{id}")
}

/// The body of a request that sets the peer URLs of a member.
fn peer_urls(urls: &[&str]) -> Result<String, Exit> {
    let urls: Result<Vec<Url>, _> = urls.iter().map(|url| Url::parse(url)).collect();
    let mut urls: Vec<_> = urls.map_err(Exit::plain)?.iter().map(|url| json_string(url.as_str().as_bytes())).collect();
    urls.sort();
    Ok(format!("{{\"peerURLs\":[{}]}}", urls.join(",")))
}

/// Sends a request that changes the membership. The statuses in `refusals` come with a message.
fn change(client: &mut Client, request: &Request, done: &[u16], refusals: &[u16]) -> Result<Response, Exit> {
    let response = client.send(request, Retry::All, Limit::Total).map_err(Exit::plain)?;
    expect(&response, &[done, refusals].concat()).map_err(Exit::plain)?;
    if refusals.contains(&response.status) {
        let refusal: Refusal = parse(&response.body).map_err(Exit::plain)?;
        return Err(Exit::plain(refusal.message));
    }
    Ok(response)
}
