//! Attaches clients to the program of a running container.

use std::sync::Arc;

use sampan_cri::{ContainerId, RuntimeError, Streams};

use super::Inner;
use super::exec::{InputEnd, Keyboard, drain, feed};
use crate::command::is_interactive_shell;
use crate::container::Container;
use crate::logs::Source;
use crate::stdio::output::Session;

/// For a container with `stdinOnce`: ends its input when the session ends.
struct StdinOnceGuard<'a>(&'a Container);

impl Drop for StdinOnceGuard<'_> {
    fn drop(&mut self) {
        if self.0.config.stdin_once {
            self.0.stdin.pipe().end();
        }
    }
}

impl Inner {
    pub(super) async fn attach(
        self: &Arc<Self>,
        id: &ContainerId,
        streams: Streams,
    ) -> Result<(), RuntimeError> {
        let (linked, _) = self.running_container(id)?;
        let container = linked.container.clone();
        let Streams { stdin, stdout, stderr, .. } = streams;
        let session = Session::default();
        let _joined = container.sessions.join(session.clone());
        if container.ended.is_cancelled() {
            // The container ended before the session began.
            container.sessions.end();
        }
        let fed = async {
            let Some(input) = stdin else { return };
            if !container.config.stdin {
                return;
            }
            let _once = StdinOnceGuard(&container);
            if container.config.tty {
                let interactive = is_interactive_shell(&container.config.command);
                let launch = container.launched();
                let interrupts = launch.map(|launch| launch.interrupts.clone()).unwrap_or_default();
                let keyboard = Keyboard {
                    terminal: &container.terminal,
                    stdin: &container.stdin,
                    interrupts: &interrupts,
                    interactive,
                };
                let typed =
                    keyboard.run(input, |shown| container.sessions.push(Source::Stdout, &shown)).await;
                if typed == InputEnd::Interrupt {
                    container.kill.cancel();
                }
            } else {
                feed(input, container.stdin.pipe()).await;
            }
        };
        // The input is delivered even if the client has closed its outputs, or has none.
        tokio::join!(
            drain(&session.stdout, stdout),
            drain(&session.stderr, stderr),
            container.ended.run_until_cancelled(fed)
        );
        Ok(())
    }
}
