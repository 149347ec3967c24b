//! Serves the web UI for a simulation or recording, on loopback only.

use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::thread;

use axum::Extension;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use thane::access::Principal;

use super::Page;

/// Serves a page until the process exits, and returns its URL.
///
/// # Errors
/// Any error from the operating system.
pub fn serve(page: &Page) -> io::Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    listener.set_nonblocking(true)?;
    let address = format!("http://{}/ui/", listener.local_addr()?);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let routes = page
        .routes()
        .layer(Extension(Principal::internal()))
        .layer(middleware::from_fn(guard));
    thread::Builder::new()
        .name("page".to_owned())
        .spawn(move || {
            runtime.block_on(async move {
                let Ok(listener) = tokio::net::TcpListener::from_std(listener) else {
                    return;
                };
                // This runs until the process exits.
                _ = axum::serve(listener, routes).await;
            });
        })?;
    Ok(address)
}

/// Rejects requests for other host names. Another site could point its own name at loopback (DNS
/// rebinding) to read the page.
async fn guard(request: Request, next: Next) -> Response {
    let host = request
        .headers()
        .get(header::HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();
    let name = host.rsplit_once(':').map_or(host, |(name, _port)| name);
    if name == "localhost"
        || name
            .parse()
            .is_ok_and(|address: IpAddr| address.is_loopback())
    {
        next.run(request).await
    } else {
        (
            StatusCode::FORBIDDEN,
            "Host name not allowed. Open the web UI at 127.0.0.1 or localhost.\n",
        )
            .into_response()
    }
}
