//! The program `cardume-lab`.

fn main() -> std::process::ExitCode {
    cardume_lab::main()
}
