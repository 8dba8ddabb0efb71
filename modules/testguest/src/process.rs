//! The process: its arguments and environment, its streams, its exit.

use std::io::{BufWriter, Read as _, Write as _, stdin, stdout};
use std::time::Duration;

use crate::Outcome;

/// Prints all arguments, one a line, with the program's name.
pub fn arguments() -> Outcome {
    std::env::args().for_each(|argument| println!("{argument}"));
    Ok(())
}

/// Prints the environment, sorted.
pub fn environment() -> Outcome {
    let mut variables: Vec<_> = std::env::vars().collect();
    variables.sort();
    variables.iter().for_each(|(name, value)| println!("{name}={value}"));
    Ok(())
}

/// Prints one variable.
pub fn variable(name: &str) -> Outcome {
    println!("{}", std::env::var(name)?);
    Ok(())
}

/// Prints the working directory.
pub fn working_directory() -> Outcome {
    println!("{}", std::env::current_dir()?.display());
    Ok(())
}

/// Exits with any code, also as a component, where the standard library supports only 0 and 1.
pub fn exit_with_code(code: u8) -> Outcome {
    #[cfg(target_env = "p2")]
    {
        wasip2::cli::exit::exit_with_code(code);
        Ok(())
    }
    #[cfg(not(target_env = "p2"))]
    std::process::exit(code.into())
}

/// Prints a line.
pub fn print(text: &str) -> Outcome {
    writeln!(stdout(), "{text}")?;
    Ok(stdout().flush()?)
}

/// Prints a line to standard error.
pub fn complain(text: &str) -> Outcome {
    eprintln!("{text}");
    Ok(())
}

/// Copies standard input to standard output until it ends, then prints a line that says so.
pub fn cat() -> Outcome {
    let mut buffer = [0; 4096];
    loop {
        match stdin().read(&mut buffer)? {
            0 => return print("input ended"),
            read => {
                stdout().write_all(&buffer[..read])?;
                stdout().flush()?;
            }
        }
    }
}

/// Sleeps.
pub fn sleep(milliseconds: u64) -> Outcome {
    // The longest duration that a clock in nanoseconds supports.
    std::thread::sleep(Duration::from_millis(milliseconds.min(u64::MAX / 2_000_000)));
    Ok(())
}

/// Prints numbered lines as fast as possible.
/// `rate` limits the bytes a second.
pub fn flood(lines: u64, width: usize, rate: Option<f64>) -> Outcome {
    let mut out = BufWriter::with_capacity(16 << 10, stdout().lock());
    let (begun, mut line) = (std::time::Instant::now(), ("0".repeat(width) + "\n").into_bytes());
    for number in 1..=lines {
        out.write_all(&line)?;
        // Counts in the text: formatting each line would take longer than the node takes to write it.
        match line[..line.len() - 1].iter().rposition(|digit| *digit != b'9') {
            Some(place) => {
                line[place] += 1;
                line[place + 1..].iter_mut().rev().skip(1).for_each(|digit| *digit = b'0');
            }
            None => line = format!("{number}\n").into_bytes(),
        }
        if let Some(rate) = rate.filter(|_| number % 1024 == 0) {
            let due = Duration::from_secs_f64(number as f64 * line.len() as f64 / rate);
            std::thread::sleep(due.saturating_sub(begun.elapsed()));
        }
    }
    Ok(out.flush()?)
}
