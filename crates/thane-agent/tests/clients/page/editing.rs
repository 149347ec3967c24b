//! Changes from the web UI: keys and maintenance.

use serde_json::{Value, json};

use super::{MAIN, ODD_NAME, SIDE, says, start_browser};
use crate::acl::Enforcing;
use crate::browser::Browser;
use crate::fixtures::{Agent, Folder, Site, get};
use crate::installed;
use crate::support::{thane, wait_for};

/// Clicks the first link or button with this text below `place`, once it is visible.
fn click(browser: &mut Browser, place: &str, text: &str) {
    let all = format!("[...document.querySelectorAll('{place} :is(a, button:enabled)')]");
    let found = format!(
        "{all}.find((it) => it.textContent === {} && it.offsetParent)",
        Value::from(text)
    );
    browser.wait(
        &format!("((it) => (it?.click(), it))({found})"),
        "document.body.innerText",
    );
}

/// Replaces the text of a field in the side panel, as a user would by typing.
fn enter(browser: &mut Browser, field: &str, text: &str) {
    browser.wait(&format!("document.querySelector('aside {field}')"), SIDE);
    browser.js(&format!("document.querySelector('aside {field}').select()"));
    browser.call("Input.insertText", json!({ "text": text }));
}

fn buttons(browser: &mut Browser) -> Value {
    browser.js(
        "[...document.querySelectorAll('aside button, .heading button')].filter((it) => \
                it.offsetParent).map((it) => it.textContent).join()",
    )
}

fn check_layout(browser: &mut Browser, axe: &str) {
    assert_eq!(browser.js("document.documentElement.scrollWidth"), 400);
    assert_eq!(
        browser.js(&format!(
            "{axe}; axe.run().then(({{ violations }}) => violations.map((it) => it.id).join())"
        )),
        ""
    );
}

/// One key space of an agent, as the command line sees it.
struct Keys<'a> {
    agent: &'a Agent,
    flag: &'a str,
}

impl Keys<'_> {
    fn run(&self, arguments: &[&str]) -> String {
        let answer = thane(&[&["kv", self.flag], arguments].concat(), &self.agent.env());
        assert_eq!(answer.exit_code, Some(0), "{answer:?}");
        answer.stdout
    }

    fn export(&self, prefix: &str) -> Value {
        serde_json::from_str(&self.run(&["export", prefix])).unwrap_or_default()
    }
}

#[test]
fn keys_are_edited_with_compare_and_set_on_a_narrow_screen() {
    let (Some(axe), Some(mut browser)) = (installed("axe"), start_browser()) else {
        return;
    };
    let axe = std::fs::read_to_string(axe.join("axe_playwright_python/axe.min.js")).unwrap();
    let folder = Folder::new("editing");
    let agent = Enforcing::start(236, &folder).agent;
    let lines = [
        json!({ "key": "app/db/motd", "value": "a\r\nb\r\n", "flags": "18446744073709551615" }),
        json!({ "key": "app/logo", "base64": "/w==" }),
    ];
    let file = folder.write("keys.jsonl", &lines.map(|line| line.to_string()).join("\n"));
    browser.look(400, 800, false);
    browser.open(&format!(
        "http://{}/ui/#token={}",
        agent.http(),
        agent.token
    ));
    click(&mut browser, "nav", "Keys");

    for (place, flag) in [
        (".space:first-child", "-consistent=true"),
        (".space:last-child", "-consistent=false"),
    ] {
        let keys = Keys {
            agent: &agent,
            flag,
        };
        keys.run(&["import", &file]);
        for name in ["app/", "logo"] {
            click(&mut browser, place, name);
        }
        says(&mut browser, SIDE, "because it is not text");
        assert_eq!(buttons(&mut browser), "Close,Delete,New key,New key");
        edit_during_another_change(&mut browser, place, &keys, &axe);
        replace_json(&mut browser, place, &keys);
        create_and_delete(&mut browser, place, &keys);
    }
    check_failed_requests(&mut browser, &agent);
}

/// Checks that the only errors are the three conflicts that the test provokes in each key space.
fn check_failed_requests(browser: &mut Browser, agent: &Agent) {
    let api = format!("http://{}/v1/thane", agent.http());
    let is_failure = |complaint: &str, path: &str, status: u16| {
        complaint.starts_with(&format!("{api}/{path}: "))
            && complaint.contains(&format!("status of {status}"))
    };
    let mut complaints = browser.complaints();

    // The page may still be reloading the key that it has just deleted.
    let deleted = browser.js(&format!(
        "encodeURIComponent({})",
        Value::from(created_key())
    ));
    for route in ["consistent", "key"] {
        let reload = format!("ui/{route}/{}", deleted.as_str().unwrap());
        complaints.retain(|complaint| !is_failure(complaint, &reload, 404));
    }
    assert!(
        complaints.len() == 6
            && complaints
                .iter()
                .all(|complaint| is_failure(complaint, "replace-keys", 409)),
        "{complaints:#?}"
    );
}

fn created_key() -> String {
    format!("new/../{ODD_NAME}")
}

fn edit_during_another_change(browser: &mut Browser, place: &str, keys: &Keys<'_>, axe: &str) {
    for name in ["db/", "motd"] {
        click(browser, place, name);
    }
    says(browser, SIDE, "with the flags");
    click(browser, "aside", "Edit");
    enter(browser, "textarea", "c/d\n");
    click(browser, "aside", "Save");
    says(browser, SIDE, "Command line");
    assert_eq!(
        keys.export("app/db/"),
        json!({ "key": "app/db/motd", "value": "c/d\r\n", "flags": "18446744073709551615" })
    );

    click(browser, "aside", "Edit");
    enter(browser, "textarea", "mine");
    keys.run(&["put", "app/db/motd", "theirs"]);
    click(browser, "aside", "Save");
    says(browser, SIDE, "Its value is now:theirs");
    assert_eq!(keys.export("app/db/")["value"], "theirs");
    check_layout(browser, axe);
    click(browser, "aside", "Save");
    says(browser, SIDE, "Command line");
    assert_eq!(keys.export("app/db/")["value"], "mine");
}

fn replace_json(browser: &mut Browser, place: &str, keys: &Keys<'_>) {
    keys.run(&["put", "app/json", "[1]"]);
    click(browser, place, "json");
    says(browser, SIDE, "[1]");
    click(browser, "aside", "Edit");
    enter(browser, "textarea", "[2]");
    browser.look(1280, 800, false);
    let field = "document.querySelector('textarea')";
    browser.wait(
        &format!("{field}.offsetWidth > 700 && {field}.offsetHeight > 350"),
        SIDE,
    );
    browser.look(400, 800, false);
    click(browser, "aside", "Save");
    says(browser, SIDE, "Command line");

    click(browser, "aside", "Edit");
    // A warning applies only to the text that caused it.
    for text in ["[3", "[3,"] {
        enter(browser, "textarea", text);
        click(browser, "aside", "Save");
        says(browser, SIDE, "The current value is valid JSON");
        assert_eq!(keys.export("app/json")["value"], "[2]");
    }
    click(browser, "aside", "Save");
    says(browser, SIDE, "Command line");
    assert_eq!(keys.export("app/json")["value"], "[3,");
}

fn create_and_delete(browser: &mut Browser, place: &str, keys: &Keys<'_>) {
    let name = created_key();
    click(browser, place, "New key");
    enter(browser, "input", "app/logo");
    enter(browser, "textarea", ODD_NAME);
    click(browser, "aside", "Create");
    says(browser, SIDE, "already exists");
    enter(browser, "input", &name);
    click(browser, "aside", "Create");
    says(browser, SIDE, "Command line");
    says(browser, MAIN, "b?c#d&e");
    assert_eq!(
        (keys.export("new/"), browser.js("document.images.length")),
        (json!({ "key": name, "value": ODD_NAME }), json!(0))
    );

    click(browser, "aside", "Delete");
    keys.run(&["put", &name, "theirs"]);
    click(browser, "aside form", "Delete");
    says(browser, SIDE, "Its value is now:theirs");
    click(browser, "aside form", "Delete");
    browser.wait("location.hash === '#/store'", SIDE);
    assert_eq!(keys.export("new/"), Value::Null);
}

#[test]
fn the_page_offers_only_what_the_token_allows() {
    let Some(mut browser) = start_browser() else {
        return;
    };
    let folder = Folder::new("editing-rules");
    let acl = Enforcing::start(237, &folder);
    let (agent, keys) = (
        &acl.agent,
        Keys {
            agent: &acl.agent,
            flag: "-consistent=true",
        },
    );
    for key in ["app/color", "shared/color"] {
        keys.run(&["put", key, "blue"]);
    }
    for name in ["-name=web", "-name=db"] {
        assert_eq!(
            thane(&["services", "register", name], &agent.env()).exit_code,
            Some(0)
        );
    }
    let rules = r#"key_prefix "" { policy = "read" } key_prefix "app/" { policy = "write" } service "web" { policy = "write" }"#;
    browser.look(1280, 800, false);
    browser.open(&format!(
        "http://{}/ui/#token={}",
        agent.http(),
        acl.token(rules, "dashboard")
    ));
    says(&mut browser, MAIN, "1 alive");
    for (key, offered) in [
        ("app/color", "Close,Edit,Delete"),
        ("shared/color", "Close"),
    ] {
        browser.js(&format!("location.hash = '#/map?show=consistent/{key}'"));
        says(&mut browser, SIDE, &format!("get {key}"));
        assert_eq!(buttons(&mut browser), offered);
    }
    browser.js("location.hash = '#/store?show=new/consistent/shared/size'");
    click(&mut browser, "aside", "Create");
    says(&mut browser, SIDE, "Permission denied");
    assert_eq!(keys.export("shared/size"), Value::Null);

    let passing = || {
        get(
            &agent.http(),
            "",
            &format!("/v1/health/service/web?passing&token={}", agent.token),
        )
        .unwrap()
        .1
        .contains("web")
    };
    browser.js("location.hash = '#/services?show=service/web'");
    click(&mut browser, "aside", "Start maintenance");
    enter(&mut browser, "input", ODD_NAME);
    click(&mut browser, "aside form", "Start maintenance");
    says(
        &mut browser,
        SIDE,
        &format!("web is in maintenance: {ODD_NAME}"),
    );
    assert!(!passing());
    click(&mut browser, "aside", "End maintenance");
    click(&mut browser, "aside form", "End maintenance");
    wait_for("the end of the maintenance", || {
        if passing() {
            Ok(())
        } else {
            Err(String::new())
        }
    });
    browser.js("location.hash = '#/services?show=service/db'");
    says(&mut browser, SIDE, "thane services show db");
    assert_eq!(buttons(&mut browser), "Close");
    agent.run("topics create news");
    browser.js("location.hash = '#/topics?show=topic/news'");
    says(&mut browser, SIDE, "lacks topic read");

    // A page of another site cannot make a change, even if it knows the root token.
    let site = Site::start(238, "other");
    browser.open(&format!("http://{}/", site.address()));
    says(&mut browser, "(document.body?.textContent ?? '')", "other");
    browser.forget_complaints();
    let body =
        json!({ "space": "consistent", "keys": [{ "key": "forged", "value": "1", "cas": "0" }] })
            .to_string();
    let url = format!(
        "http://{}/v1/thane/replace-keys?token={}",
        agent.http(),
        agent.token
    );
    browser.js(&format!(
        "fetch('{url}', {{ method: 'POST', mode: 'no-cors', body: {} }}).then(() => 0, () => 0)",
        Value::from(body)
    ));
    wait_for("the agent's refusal", || {
        browser.js("0");
        let responses = browser.take_events("Network.responseReceivedExtraInfo");
        let is_refusal = |event: &Value| event["params"]["statusCode"] == 403;
        if responses.iter().any(is_refusal) {
            Ok(())
        } else {
            Err(format!("{responses:?}"))
        }
    });
    assert_eq!(keys.export("forged"), Value::Null);
}
