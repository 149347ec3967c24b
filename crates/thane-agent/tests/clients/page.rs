//! The web UI in a real browser, with real agents.

mod editing;
mod history;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::browser::Browser;
use crate::fixtures::{Agent, Folder};
use crate::support::{Reaped, program, thane, wait_for};
use crate::{Site, installed};

const HEADLINE: &str = "(document.querySelector('h1')?.textContent ?? '')";
const SIDE: &str = "(document.getElementById('side')?.textContent ?? '')";
const STORY: &str = "(document.querySelector('.story')?.textContent ?? '')";
const MAIN: &str = "(document.getElementById('main')?.textContent ?? '')";

/// A member name that contains HTML markup and URL syntax.
const ODD_NAME: &str = "<img src=x onerror=alert(1)> a/b?c#d&e";

/// Returns `None` if browser tests should be skipped.
fn start_browser() -> Option<Browser> {
    Some(Browser::start(&installed("chromium")?.join("bin/chromium")))
}

fn says(browser: &mut Browser, place: &str, text: &str) {
    browser.wait(&format!("{place}.includes({})", Value::from(text)), place);
}

/// Checks each view for accessibility problems, in light and dark themes and at wide and narrow
/// sizes.
fn check_accessibility(browser: &mut Browser, axe: &str) {
    for (width, is_dark) in [(1280, false), (1280, true), (400, false)] {
        browser.look(width, 800, is_dark);
        for view in [
            "map",
            "members",
            "services",
            "services?show=service/web",
            "topics?show=topic/news",
            "store",
            "locks",
        ] {
            browser.js(&format!("location.hash = '#/{view}'"));
            browser.wait(
                &format!("'{view}'.startsWith(document.documentElement.dataset.view)"),
                "location.hash",
            );
            browser.js(&format!("{axe}; 0"));
            let found = browser.js(
                "axe.run().then(({ violations }) => violations.map((it) => `${it.id}: \
                 ${it.nodes.map((node) => node.html)}`))",
            );
            assert_eq!(
                found,
                Value::Array(Vec::new()),
                "{view}, {width} pixels, dark: {is_dark}"
            );
        }
    }
    browser.look(1280, 800, false);
    browser.js("location.hash = '#/map'");
}

fn filter(browser: &mut Browser) {
    browser.press("/", 191, "/");
    for letter in ["r", "o", "l", "e", "=", "d", "b"] {
        browser.press(
            letter,
            u32::from(letter.as_bytes()[0].to_ascii_uppercase()),
            letter,
        );
    }
    browser.wait("location.hash === '#/map?find=role=db'", "location.hash");
    browser.press("Escape", 27, "");
    browser.wait("location.hash === '#/map'", "location.hash");
}

/// A service's panel shows its tags, and on a narrow screen it closes when the user selects another
/// view.
fn check_service_panel(browser: &mut Browser) {
    browser.look(400, 800, false);
    browser.js("location.hash = '#/services?show=service/api'");
    says(browser, SIDE, "Tags: canary");
    says(browser, SIDE, "Serf Health Status: passing");
    browser.js("document.querySelector('nav a').click()");
    browser.wait("location.hash === '#/map'", "location.hash");
    browser.look(1280, 800, false);
}

/// A topic's panel shows the last messages of more than one batch, and then follows new ones.
fn check_topic_panel(browser: &mut Browser, agent: &Agent) {
    browser.js(
        "fetch('/v1/thane/topics/news/messages?order=sender', { method: 'POST', headers: { \
         'content-type': 'application/json' }, body: JSON.stringify([...Array(1100).fill({ text: \
         'old' }), { base64: '/wA=' }]) })",
    );
    browser.js("location.hash = '#/topics?show=topic/news'");
    says(browser, SIDE, "2 B, binary");
    thane(&["publish", "news", ODD_NAME], &agent.env());
    says(browser, SIDE, ODD_NAME);
    assert_eq!(
        browser.js("document.querySelectorAll('.messages li').length"),
        20
    );
}

#[test]
fn the_web_ui_shows_what_happens_and_why() {
    let (Some(axe), Some(mut browser)) = (installed("axe"), start_browser()) else {
        return;
    };
    let axe = std::fs::read_to_string(axe.join("axe_playwright_python/axe.min.js")).unwrap();
    let a = Agent::start(101, &["-node=web-1", "-tag=role=web"]);
    let join = format!("-retry-join={}", a.host);
    let db = Agent::start(102, &["-node=db-1", "-tag=role=db", &join]);
    let odd = Agent::start(103, &[&format!("-node={ODD_NAME}"), &join]);
    browser.look(1280, 800, false);
    browser.open(&format!("http://{}/ui/", a.http()));
    says(&mut browser, MAIN, "3 alive");
    says(&mut browser, HEADLINE, "No problems found");

    // A member's name is always rendered as plain text.
    browser.js("location.hash = '#/members'");
    browser.js(&format!(
        "[...document.querySelectorAll('.members a')].find((it) => it.textContent === {}).click()",
        Value::from(ODD_NAME)
    ));
    says(&mut browser, SIDE, "State changes");
    assert_eq!(browser.js("document.images.length"), 0);
    browser.js("location.hash = '#/map'");

    let site = Site::start(104, "web");
    a.register_web("web-1", &site);
    for id in ["-id=api-1", "-id=api-2"] {
        thane(
            &["services", "register", "-name=api", "-tag=canary", id],
            &a.env(),
        );
    }
    says(&mut browser, MAIN, "2 of 2");
    check_service_panel(&mut browser);
    thane(&["event", "deploy", "v42"], &a.env());
    says(&mut browser, SIDE, "deploy v42");
    thane(&["kv", "put", "config/color", "blue"], &a.env());
    says(&mut browser, SIDE, "config/color written");
    filter(&mut browser);
    check_topic_panel(&mut browser, &a);
    check_accessibility(&mut browser, &axe);

    drop(site);
    says(&mut browser, SIDE, "web is unhealthy on web-1");
    says(&mut browser, STORY, "web on web-1 failed a check");
    browser.js("location.hash = '#/members'");
    says(
        &mut browser,
        "(document.querySelector('.members .row:has(.mark.warn)')?.textContent ?? '')",
        "web critical",
    );
    browser.js("location.hash = '#/map'");
    drop(db);
    says(&mut browser, MAIN, "1 failed");
    says(
        &mut browser,
        SIDE,
        "db-1 has failed: the host is up, but the agent is not running",
    );
    assert_eq!(
        browser.js("document.body.textContent.includes('db-1 agrees')"),
        false
    );
    let caching =
        "fetch('/v1/thane/ui/key/config/color').then((it) => it.headers.get('cache-control'))";
    assert_eq!(browser.js(caching), "no-store");
    browser.js("[...document.querySelectorAll('.wrong a')].find((it) => \
         it.textContent.includes('db-1')).click()");
    says(&mut browser, SIDE, "was refused: the host is up");
    browser.wait(
        "location.hash === '#/map?show=member/db-1'",
        "location.hash",
    );
    browser.js("history.back()");
    browser.wait("location.hash === '#/map'", "location.hash");

    // Move the slider back to a time when all members were alive.
    browser.js(
        "{ const it = document.querySelector('[type=range]'); it.value = -5; it.dispatchEvent(new \
         Event('input')); }",
    );
    says(&mut browser, HEADLINE, "Cluster state at");
    browser.js("document.querySelector('.rewind button').click()");
    says(&mut browser, HEADLINE, "db-1 has failed");
    assert_eq!(browser.complaints(), [""; 0]);
    drop(odd);
    hang(&mut browser, &a);
}

/// The page detects a hung agent, and resumes where it left off once the agent recovers.
fn hang(browser: &mut Browser, agent: &Agent) {
    agent.signal("-STOP");
    says(browser, HEADLINE, "web-1 is not responding");
    agent.signal("-CONT");
    says(browser, HEADLINE, "failed");
}

#[test]
fn the_live_page_takes_its_token_from_the_address_and_hides_it() {
    let Some(mut browser) = start_browser() else {
        return;
    };
    let folder = Folder::new("token");
    let config = folder.write("token.json", r#"{"rpc_auth": "open sesame#1"}"#);
    // The plain `start` helper would wait for a response to a request without a token.
    let a = Agent::start_with_token(
        105,
        &["-node=a", &format!("-config-file={config}")],
        "open sesame#1",
    );
    browser.open(&format!("http://{}/ui/", a.http()));
    says(&mut browser, HEADLINE, "Authentication required");
    browser.js(
        "document.querySelector('.sign-in input').value = 'open sesame#1'; \
                document.querySelector('.sign-in button').click()",
    );
    says(&mut browser, HEADLINE, "a is alone");
    browser.js("[...document.querySelectorAll('header button')].at(-1).click()");
    says(&mut browser, HEADLINE, "Authentication required");
    browser.forget_complaints();
    let mut env = a.env();
    env.insert("SERF_RPC_AUTH".to_owned(), "open sesame#1".to_owned());
    let address = thane(&["ui", "-print"], &env).stdout;
    assert!(
        address.starts_with(&format!("http://{}/ui/#token=", a.http())),
        "{address}"
    );
    // Leave the page first. Otherwise only the URL fragment would change, and the page would not
    // reload.
    browser.open("about:blank");
    browser.open(address.trim());
    says(&mut browser, HEADLINE, "a is alone");
    wait_for("an address without a token", || {
        let address = browser.js("location.href").to_string();
        if address.contains("sesame") {
            Err(address)
        } else {
            Ok(())
        }
    });
    assert_eq!(browser.complaints(), [""; 0]);
}

/// Browsers allow six connections per host, and keep pages that the user has left in a cache.
#[test]
fn a_page_that_was_left_closes_its_stream() {
    let Some(mut browser) = start_browser() else {
        return;
    };
    let a = Agent::start(107, &["-node=a"]);
    for visit in 1..=8 {
        browser.open("about:blank");
        let began = Instant::now();
        browser.open(&format!("http://{}/ui/", a.http()));
        says(&mut browser, HEADLINE, "a is alone");
        assert!(
            began.elapsed() < Duration::from_secs(20),
            "visit {visit} took {:?}",
            began.elapsed()
        );
    }
}

#[test]
fn the_locks_view_shows_holders_waiters_and_stale_data_as_text() {
    let (Some(axe), Some(mut browser)) = (installed("axe"), start_browser()) else {
        return;
    };
    let axe = std::fs::read_to_string(axe.join("axe_playwright_python/axe.min.js")).unwrap();
    let folder = Folder::new("locks-view");
    let data = format!("-data-dir={}/data", folder.path().display());
    let voter = Agent::start(142, &["-node=voter", "-voters=voter", &data]);
    let viewer = Agent::start(
        143,
        &["-node=viewer", &format!("-retry-join={}", voter.host)],
    );
    wait_for("a leader", || {
        let answer = thane(
            &["kv", "-consistent", "put", "config/motd", ODD_NAME],
            &viewer.env(),
        );
        if answer.exit_code == Some(0) {
            Ok(())
        } else {
            Err(answer.stdout)
        }
    });
    // The job ends when the test closes its input.
    let lock = |agent: &Agent| {
        let mut command = program();
        command.args(["lock", ODD_NAME, "cat"]).envs(agent.env());
        Reaped(
            command
                .stdin(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        )
    };
    let _holder = lock(&voter);
    browser.look(1280, 800, false);
    browser.open(&format!("http://{}/ui/#/locks", viewer.http()));
    for text in ["voter is the leader", "Current.", ODD_NAME, "Fencing token"] {
        says(&mut browser, MAIN, text);
    }
    let _waiter = lock(&viewer);
    says(
        &mut browser,
        "(document.querySelector('.locks ol')?.textContent ?? '')",
        "viewer",
    );
    browser.js("location.hash = '#/members'");
    let marked =
        "[...document.querySelectorAll('.role')].map((it) => it.parentNode.textContent).join()";
    browser.wait(&format!("{marked} === 'voter voter'"), MAIN);
    browser.js("location.hash = '#/map'");
    says(&mut browser, MAIN, "consistent keys");
    browser.js("location.hash = '#/store?prefix=config/&show=consistent/config/motd'");
    says(&mut browser, MAIN, "motd");
    says(&mut browser, SIDE, ODD_NAME);
    assert_eq!(browser.js("document.images.length"), 0);
    assert_eq!(
        browser.js(&format!(
            "{axe}; axe.run().then(({{ violations }}) => violations.map((it) => it.id).join())"
        )),
        ""
    );
    browser.js("location.hash = '#/locks'");
    drop(voter);
    says(&mut browser, MAIN, "Stale for");
    says(&mut browser, HEADLINE, "Quorum lost");
    says(
        &mut browser,
        "document.getElementById('main').innerText",
        "Fencing token",
    );
    assert_eq!(browser.complaints(), [""; 0]);
}

/// The members in the screenshot, each with its location and services.
const CAST: [(&str, &str, &str); 11] = [
    ("web-1", "paris", "storefront"),
    ("web-2", "paris", "storefront"),
    ("web-3", "ohio", "storefront"),
    ("web-4", "tokyo", "storefront"),
    ("api-1", "paris", "checkout"),
    ("api-2", "ohio", "checkout"),
    ("api-3", "tokyo", "checkout"),
    ("db-1", "paris", "postgres"),
    ("db-2", "ohio", "postgres"),
    ("cache-1", "paris", "redis"),
    ("cache-2", "tokyo", "redis"),
];

/// Larger images make the README slow to load.
const PICTURE_BYTES_MAX: usize = 300_000;

/// With `THANE_BLESS=1`, the screenshot is written into the manual.
#[test]
fn the_picture_of_the_readme_is_made_of_real_agents() {
    let Some(mut browser) = start_browser() else {
        return;
    };
    let site = Site::start(110, "shop");
    let folder = Folder::new("picture");
    let mut agents: Vec<Agent> = Vec::new();
    for ((name, place, service), last) in CAST.into_iter().zip(111..) {
        let seed = agents
            .first()
            .map(|seed| format!("-retry-join={}", seed.host));
        let name = format!("-node={name}");
        let place = format!("-tag=dc={place}");
        let data = format!("-data-dir={}/{last}", folder.path().display());
        let flags: Vec<&str> = [name.as_str(), &place, &data]
            .into_iter()
            .chain(seed.as_deref())
            .collect();
        let agent = Agent::start(last, &flags);
        let is_unhealthy = name == "-node=api-3";
        let checked = if is_unhealthy {
            format!("{}:1", site.host)
        } else {
            site.address()
        };
        let check = format!("-check-tcp={checked}");
        let register = [
            "services",
            "register",
            "-port=8080",
            "-check-interval=1s",
            &check,
        ];
        let answer = thane(
            &[&register[..], &[&format!("-name={service}")]].concat(),
            &agent.env(),
        );
        assert_eq!(answer.exit_code, Some(0), "{answer:?}");
        agents.push(agent);
    }
    browser.look(1280, 760, false);
    browser.open(&format!("http://{}/ui/", agents[0].http()));
    says(&mut browser, MAIN, "11 alive");
    says(&mut browser, SIDE, "checkout is unhealthy on api-3");
    says(&mut browser, MAIN, "4 of 4");
    thane(
        &["event", "deploy", "storefront 2026.12.2"],
        &agents[0].env(),
    );
    agents.remove(2);
    says(&mut browser, SIDE, "web-3 has failed");
    // Wait for the rings around recently changed members to fade.
    std::thread::sleep(Duration::from_secs(5));
    let picture = browser.picture();
    assert!(picture.len() < PICTURE_BYTES_MAX, "{} bytes", picture.len());
    if std::env::var_os("THANE_BLESS").is_some() {
        std::fs::write(
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/page.png"),
            picture,
        )
        .unwrap();
    }
}

/// A simulation shown in the web UI.
struct Simulation {
    address: String,
    _process: Reaped,
}

impl Simulation {
    fn start(setup: &[&str]) -> Self {
        let mut command = program();
        command
            .args(["sim", "-ui", "-nodes=2000", "-set", "zones=6"])
            .args(setup);
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap())
            .lines()
            .map_while(Result::ok);
        let address = output.into_iter().find_map(|line| {
            let (_, address) = line.split_once("web UI is at ")?;
            Some(address.split(';').next()?.to_owned())
        });
        Self {
            address: address.unwrap(),
            _process: Reaped(process),
        }
    }
}

/// Returns the number of bytes received since the last call.
fn received(browser: &mut Browser) -> u64 {
    browser.js("0");
    let bytes = browser.take_events("Network.dataReceived");
    bytes
        .iter()
        .filter_map(|event| event["params"]["encodedDataLength"].as_u64())
        .sum()
}

/// Prints the web UI's resource usage. Set `THANE_PROGRAM` to an optimized binary.
#[test]
#[ignore = "a benchmark that takes minutes"]
fn what_the_page_costs() {
    let mut browser = start_browser().unwrap();
    browser.look(1280, 800, false);
    let quiet = Simulation::start(&["-set", "duration=10m"]);
    browser.open(&quiet.address);
    says(&mut browser, MAIN, "2,000 alive");
    eprintln!(
        "the first load with 2,000 members: {} bytes",
        received(&mut browser)
    );
    std::thread::sleep(Duration::from_secs(60));
    received(&mut browser);
    std::thread::sleep(Duration::from_secs(60));
    eprintln!("a quiet minute: {} bytes", received(&mut browser));
    drop(quiet);

    let cut = Simulation::start(&[
        "-fault",
        "partition 20% at 10s for 60s",
        "-set",
        "duration=60s",
    ]);
    browser.open(&cut.address);
    browser.wait(&format!("/[1-9][0-9]* suspect/.test({MAIN})"), HEADLINE);
    let frames = browser.js(
        "new Promise((done) => { let count = 0; const begun = performance.now(); const next = \
         (now) => { count++; now - begun < 10000 ? requestAnimationFrame(next) : done(count / 10); \
         }; requestAnimationFrame(next); })",
    );
    eprintln!("frames a second while a fifth of 2,000 members fails: {frames}");
    drop(cut);

    let agent = Agent::start(106, &["-node=a"]);
    let pages: Vec<_> = (0..100)
        .map(|_| {
            let mut stream = TcpStream::connect(agent.http()).unwrap();
            let request =
                "GET /v1/thane/ui/events HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n\
                 \r\n";
            stream.write_all(request.as_bytes()).unwrap();
            std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()))
        })
        .collect();
    std::thread::sleep(Duration::from_secs(5));
    let used = || {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", agent.process.id())).unwrap();
        let fields = stat
            .rsplit_once(") ")
            .unwrap()
            .1
            .split(' ')
            .skip(11)
            .take(2);
        fields
            .map(|ticks| ticks.parse::<u64>().unwrap())
            .sum::<u64>()
    };
    let before = used();
    std::thread::sleep(Duration::from_secs(30));
    // A tick is a hundredth of a second.
    eprintln!(
        "an agent with {} open pages: {:.2} % of a core",
        pages.len(),
        (used() - before) as f64 / 30.0
    );
}

#[test]
fn a_click_on_the_map_of_cells_leads_into_one() {
    let Some(mut browser) = start_browser() else {
        return;
    };
    let a = Agent::start(124, &["-node=web-1", "-cell=eu"]);
    let _odd = Agent::start(
        125,
        &[
            &format!("-node={ODD_NAME}"),
            "-cell=us",
            &format!("-retry-join={}", a.host),
        ],
    );
    wait_for("the other cell", || {
        let cells = thane(&["cells"], &a.env()).stdout;
        if cells.contains("2 cells") {
            Ok(())
        } else {
            Err(cells)
        }
    });
    browser.open(&format!("http://{}/ui/#/cells", a.http()));
    says(&mut browser, MAIN, "2 live members in 2 cells");
    browser.js("document.querySelector('.cells [data-key=us] a').click()");
    says(&mut browser, MAIN, ODD_NAME);
    assert_eq!(browser.complaints(), Vec::<String>::new());
}
