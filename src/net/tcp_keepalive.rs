//! Detects dead TCP connections, and keeps their queues short.
//!
//! Keep-alive (RFC 9293, 3.8.4) probes idle connections. The user timeout (RFC 5482) ends
//! connections whose data is not acknowledged. Both are needed, since each covers only one of the
//! cases. QUIC has its own versions of both.

use rustix::net::sockopt;
use tokio::net::TcpStream;

use crate::model::limits::{LINK_PROBE, LINK_SILENCE};

/// Unanswered probes before the connection ends.
const PROBES: u32 = 3;
/// Most bytes that wait in the kernel without being on their way. By default it takes megabytes of
/// a file, and a keystroke or a heartbeat waits behind them.
#[cfg(target_os = "linux")]
const UNSENT_MAX: u32 = 32 * 1024;

/// Sets keep-alive and user timeout on a new connection.
pub(super) fn limited(stream: TcpStream) -> TcpStream {
    // This fails if the connection was already reset, which is harmless.
    if let Err(error) = limit(&stream) {
        tracing::debug!(%error, "cannot set TCP keep-alive on a connection");
    }
    stream
}

fn limit(stream: &TcpStream) -> std::io::Result<()> {
    let between = (LINK_SILENCE - LINK_PROBE) / PROBES;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, LINK_PROBE)?;
    sockopt::set_tcp_keepintvl(stream, between)?;
    sockopt::set_tcp_keepcnt(stream, PROBES)?;
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(stream, u32::try_from(LINK_SILENCE.as_millis()).unwrap_or(0))?;
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_MAX)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_takes_the_limits() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        limit(&stream).unwrap();
        assert_eq!(sockopt::tcp_keepidle(&stream), Ok(LINK_PROBE));
        #[cfg(target_os = "linux")]
        assert_eq!(sockopt::tcp_user_timeout(&stream), Ok(10_000));
    }
}
