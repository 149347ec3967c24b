//! Admission of large requests by a real agent.

use super::*;

#[test]
fn stalled_uploads_get_a_refusal_and_delay_no_small_request() {
    let agent = Agent::with_http(15, &["-node=a"]);
    let start_upload = |_| {
        let mut stream = TcpStream::connect(agent.http_address()).unwrap();
        let head = "PUT /v1/kv/large HTTP/1.0\r\nContent-Length: 500000\r\n";
        write!(
            stream,
            "{head}Host: {}\r\n\r\n{}",
            agent.http_address(),
            "x".repeat(10_000)
        )
        .unwrap();
        stream.set_nonblocking(true).unwrap();
        stream
    };
    let uploads: Vec<_> = (0..300).map(start_upload).collect();

    wait_until("an upload is refused", || {
        assert_eq!(agent.ask_with("PUT", "/v1/kv/small", "", "1").status, 200);
        let mut status = [0; 12];
        uploads
            .iter()
            .any(|upload| upload.peek(&mut status).is_ok() && status.ends_with(b"429"))
    });
    assert_eq!(agent.ask_with("GET", "/v1/kv/large", "", "").status, 404);
    drop(uploads);
    assert_eq!(
        agent
            .ask_with("PUT", "/v1/kv/large", "", &"x".repeat(60_000))
            .status,
        200
    );
}
