//! The standalone `proffer-services` program.

fn main() -> anyhow::Result<()> {
    let (args, _) = proffer_settings::parse();
    proffer_services::main_with(args)
}
