//! Talks to a home while its task cannot start yet: says what the node is doing, takes orders, and
//! asks whether it still is the home.

use std::collections::VecDeque;
use std::future::Future;

use super::starting::{Starting, Step};
use crate::clock;
use crate::core::executor::stream::Questions;
use crate::model::gang::Rendezvous;
use crate::model::stream::{Frame, ProtocolError, STDIN_WINDOW, ToExecutor, ToHome};
use crate::wire::stream::{Ends, StreamError};

/// Most orders that a home has for a task before it starts: a stop or two, and the end of input.
const ORDERS_MAX: usize = 64;

/// What a home sent before its task had started.
#[derive(Debug, Default)]
pub(super) struct Early {
    pub(super) frames: VecDeque<Frame<ToExecutor>>,
    /// Bytes of input in them.
    bytes: u64,
}

impl Early {
    /// Waits until the task has started, or cannot.
    pub(super) async fn accompany<T>(
        &mut self,
        starting: &Starting,
        started: impl Future<Output = T>,
        (reader, writer): &mut Ends,
    ) -> Result<T, StreamError> {
        let mut steps = starting.steps();
        steps.mark_changed();
        let mut questions: Option<Questions> = None;
        tokio::pin!(started);
        loop {
            let question_at = questions.as_ref().map(Questions::deadline);
            tokio::select! {
                biased;
                started = &mut started => return Ok(started),
                // The sender is in `starting`.
                Ok(()) = steps.changed() => {
                    let step = steps.borrow_and_update().clone();
                    questions = None;
                    match step {
                        Step::AsksHome(limit, rendezvous) => {
                            questions = Some(Questions::new(limit).with_rendezvous(rendezvous));
                        }
                        Step::Preparing(what) if what.is_empty() => {}
                        Step::Preparing(what) => {
                            writer.message(&ToHome::Preparing { what }).await?;
                        }
                    }
                }
                () = clock::sleep_until(question_at) => {
                    let question = questions.as_mut().and_then(|it| it.ask(clock::now()));
                    if let Some(question) = question {
                        writer.message(&question).await?;
                    }
                }
                frame = reader.next() => match frame? {
                    Frame::Control(ToExecutor::HomeConfirmed { at, port, addresses }) => {
                        starting.home_confirmed(at, Rendezvous { port, addresses });
                    }
                    frame => self.keep(frame, starting)?,
                },
            }
        }
    }

    fn keep(&mut self, frame: Frame<ToExecutor>, starting: &Starting) -> Result<(), ProtocolError> {
        match &frame {
            Frame::Control(ToExecutor::Stop { .. }) => starting.stop(),
            Frame::Data { bytes, .. } => self.bytes += bytes.len() as u64,
            Frame::Control(_) => {}
        }
        let controls = self.frames.iter().filter(|it| matches!(it, Frame::Control(_))).count();
        if self.bytes > STDIN_WINDOW || controls >= ORDERS_MAX {
            return Err(ProtocolError("too much before the task has started"));
        }
        self.frames.push_back(frame);
        Ok(())
    }
}
