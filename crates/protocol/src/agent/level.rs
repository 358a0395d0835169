//! Which feature level a call needs.

use model::Level;

use super::{Call, Device};

impl Call {
    /// The level that introduced it: below that a node may not understand it, and the master does not send it. A new field is
    /// `skip_serializing_if` its default, and counts as the new level where it is set.
    pub fn since(&self) -> Level {
        match self {
            Call::StoredReplicas { .. } | Call::RemoveOrphan(_) => Level::THIRD,
            Call::ZeroVolume { .. } | Call::RepairDisk { .. } => Level::THIRD,
            Call::Trust { .. } => Level::FOURTH,
            Call::ResolvePaths { .. } => Level::FOURTH,
            Call::Probe { .. } => Level::THIRD,
            Call::Hotplug { devices, .. } if devices.iter().any(|it| matches!(it, Device::Cdrom(_))) => Level::THIRD,
            Call::Receive { spec, .. } if !spec.ejected.is_empty() => Level::THIRD,
            Call::Ping
            | Call::Facts { .. }
            | Call::MeasureVolume { .. }
            | Call::Verify(_)
            | Call::Systems
            | Call::CheckInstance { .. }
            | Call::CreateDisk(_)
            | Call::RemoveDisk(_)
            | Call::GrowDisk { .. }
            | Call::ShowSize { .. }
            | Call::AttachDisks { .. }
            | Call::DetachDisks { .. }
            | Call::CopyDisk { .. }
            | Call::Replicas { .. }
            | Call::VerifyDisk { .. }
            | Call::DigestDisk(_)
            | Call::InstallSystem { .. }
            | Call::Start { .. }
            | Call::StandBy { .. }
            | Call::Stop { .. }
            | Call::LookAtRun { .. }
            | Call::Receive { .. }
            | Call::Send { .. }
            | Call::LookAtSending { .. }
            | Call::Quiesce { .. }
            | Call::TakeFrames { .. }
            | Call::Continue { .. }
            | Call::Stay { .. }
            | Call::Reset { .. }
            | Call::Hotplug { .. }
            | Call::Balloon { .. }
            | Call::GiveUpHistory { .. }
            | Call::AddressDown { .. }
            | Call::CaughtUp { .. }
            | Call::Delay { .. }
            | Call::RenameDisk { .. }
            | Call::FinishExport { .. }
            | Call::ReadExport { .. }
            | Call::RemoveExport { .. }
            | Call::Exports
            | Call::RunHooks { .. }
            | Call::RunRestricted { .. }
            | Call::RunCommand { .. }
            | Call::ReadFile { .. }
            | Call::WriteFile { .. }
            | Call::Fence { .. }
            | Call::RequestCertificate
            | Call::TakeCertificate { .. }
            | Call::TakeApiCertificate { .. }
            | Call::OutOfBand { .. }
            | Call::PhysicalVolumes { .. }
            | Call::SetAllocatable { .. }
            | Call::RepairGroup { .. }
            | Call::Arm
            | Call::Disarm
            | Call::Leave => Level::FIRST,
        }
    }
}
