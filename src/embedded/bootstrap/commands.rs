//! Lends the operator's commands to the program. It passes the builder's settings to the code of `aspen` and
//! of `aspen-node`, and implements no command itself.

use std::ffi::OsString;
use std::{process, thread};

use aspen_cli::lent::{self, HostNode, Parsed};
use aspen_client::Address;
use aspen_node::config::Config;
use aspen_node::config::flags::Command;
use aspen_node::offline::Host;
use aspen_node::offline::command::{Program, REFUSED};

use super::builder::Builder;

/// The stack of the thread that runs a command. It is that of a main thread, on which `aspen` does the same.
const STACK_BYTES: usize = 8 * 1024 * 1024;

/// The exit code of a Rust program that has panicked.
const PANICKED: u8 = 101;

impl Builder {
    /// Runs one of the operator's commands for the node of this builder, and exits the process with the
    /// command's code. It starts no node. It needs the crate's feature `commands`.
    ///
    /// `arguments` are those of `aspen`, such as `["doctor"]`, or of an offline command of `aspen-node`, such
    /// as `["recover", "--yes"]`. `name` is what the operator types before them. The help and the advice show
    /// it in place of those two programs.
    ///
    /// ```no_run
    /// use aspen_embedded::bootstrap::Builder;
    ///
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let builder = Builder::on_disk("/var/lib/myapp/aspen").command_socket();
    /// let mut arguments = std::env::args_os().skip(1);
    /// if arguments.next().is_some_and(|word| word == "store") {
    ///     builder.run_command("myapp store", arguments);
    /// }
    /// let node = builder.start().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The commands reach the running node by its [`Self::command_socket`]. They ignore contexts, `ASPEN_*`
    /// variables and any other node on the machine. There is no shell, no `completion` and no `context`.
    /// Flags such as `--addr` still work, and `ui` serves the console on a local port. If the data directory
    /// is relative, run the command in the service's working directory.
    ///
    /// Call this early in `main`, with or without a runtime. The command owns the process: it handles
    /// signals, may change the working directory, and runs none of the program's destructors.
    pub fn run_command(self, name: &str, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> ! {
        let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
        let program = Program { name, host: Host::Program, reword: lent::reword };
        // The command has a runtime of its own, which cannot run on a thread of the program's runtime.
        let code = thread::scope(|scope| {
            let thread = thread::Builder::new().name("aspen-command".to_owned()).stack_size(STACK_BYTES);
            match thread.spawn_scoped(scope, || run(self, &program, &arguments)) {
                Ok(command) => command.join().unwrap_or(PANICKED),
                Err(error) => cannot_start(&program, &error),
            }
        });
        process::exit(code.into())
    }
}

fn run(builder: Builder, program: &Program<'_>, arguments: &[OsString]) -> u8 {
    // The help needs no valid settings, so the arguments come first.
    let command = lent::parse::<Command>(program.name, arguments);
    let directory_alone = builder.with_only_directory();
    let config = builder.command_socket().into_config().or_else(|error| {
        // The node runs on with its earlier settings, and the operator needs the commands most at such a
        // time.
        let Some(Ok(config)) = directory_alone.map(|it| it.command_socket().into_config()) else { return Err(error) };
        program.print_error(&format!("warning: the node cannot start again with its settings, so the command uses only their data_dir: {error}"));
        Ok(config)
    });
    match (command, config) {
        (Parsed::Offline(command), config) => program.run(&command, |flags| match &flags.data_dir {
            Some(dir) => Ok(dir.clone()),
            None => config.as_ref().map(|config| config.data_dir.clone()),
        }),
        (Parsed::Client(_), Err(error)) => program.fail(&error, REFUSED),
        (Parsed::Client(cli), Ok(config)) => match node_of(config) {
            Some(node) => lent::run(*cli, node).map_or_else(|error| cannot_start(program, &error), u8::from),
            None => {
                program.fail(&"the full path of data_dir is not UTF-8. Choose another directory", REFUSED)
            }
        },
    }
}

fn node_of(config: Config) -> Option<HostNode> {
    Some(HostNode {
        socket: Address::of_private_socket(&config.command_socket()?)?,
        waiting_socket: config.waiting_socket()?,
        http_token_file: config.http_token_file.clone(),
        cluster_secret_file: config.cluster_secret_file.clone(),
        auto_tls: config.auto_tls,
        read_secrets: Box::new(move || config.read_cluster_secret().ok().flatten()),
    })
}

fn cannot_start(program: &Program<'_>, error: &std::io::Error) -> u8 {
    let message = format!("cannot start the command: {error}. Check the limits of threads and open files");
    program.fail(&message, REFUSED)
}
