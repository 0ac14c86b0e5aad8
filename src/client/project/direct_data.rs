//! Sends large data to the nodes that ask for it, straight from the user's folder, for as long as
//! this command runs. So this machine needs no room for a copy.

use std::sync::Arc;

use crate::api::client::Client;
use crate::clock;
use crate::content::{self, Request, Serve};
use crate::model::files::FileHash;
use crate::model::time::Duration;
use crate::spawn;
use crate::warnings::warn;
use crate::wire::stream::{Ends, StreamError, split};

/// How many nodes can get the data at the same time.
const STREAMS: usize = 4;

/// Time before a stream is opened again. The daemon may be restarting.
const OPEN_AGAIN: Duration = Duration::from_millis(200);

/// Begins to answer the daemon's requests for data. The daemon has asked over the `first` stream.
pub(super) fn send_directly(client: &Client, data: FileHash, serve: &Arc<Serve>, first: Ends) {
    let mut first = Some(first);
    for _ in 0..STREAMS {
        spawn::task(keep_open(client.clone(), data, Arc::clone(serve), first.take()));
    }
}

async fn keep_open(client: Client, data: FileHash, serve: Arc<Serve>, mut first: Option<Ends>) {
    let bytes = serve.manifest.bytes();
    loop {
        let is_borrowed = first.is_some();
        let ends = match first.take() {
            Some(ends) => Ok(ends),
            None => client.lend(data, bytes).await.map(|it| split(content::stream(it))),
        };
        if let Ok(mut ends) = ends
            && matches!(answer(&serve, &mut ends, is_borrowed).await, Ok(true))
        {
            return;
        }
        clock::sleep_until(Some(clock::now() + OPEN_AGAIN)).await;
    }
}

/// Answers the requests on one stream. Returns whether the daemon has a copy in the end.
async fn answer(
    serve: &Serve,
    ends: &mut Ends,
    mut is_borrowed: bool,
) -> Result<bool, StreamError> {
    let why = loop {
        match serve.next(ends).await? {
            Request::Borrowed => is_borrowed = true,
            Request::Contents(contents) => {
                if let Err(unreadable) = serve.send(contents, ends).await? {
                    break unreadable.to_string();
                }
            }
            Request::Changed(_) => break "a file has changed".to_owned(),
            Request::Done => return Ok(!is_borrowed),
            Request::Failed(_) => return Ok(false),
        }
    };
    let told = format!("the data is not as it was when the job was submitted ({why})");
    warn(&format!("{told}: press Ctrl-C, and run it again"));
    Ok(false)
}
