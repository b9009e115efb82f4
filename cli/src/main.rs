//! The `proffer` command.

/// A master allocates many small messages. With mimalloc it launches a fifth more tasks a second than with the system
/// allocator (`cargo bench -p proffer-tests --bench cluster-scale`).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    proffer_settings::record_commit!();
    proffer::main()
}
