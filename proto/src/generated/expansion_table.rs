pub(super) static LAYOUTS: &[Layout] = &[
    layout("google.protobuf.Duration", false, &[
    ]),
    layout("mesos.v1.AgentID", false, &[
        field(1, "value", Text, Inline),
    ]),
    layout("mesos.v1.AgentInfo", false, &[
        field(1, "hostname", Text, Inline),
        field(3, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
        field(5, "attributes", Message(4), List(size_of::<crate::mesos::v1::Attribute>())),
        field(6, "id", Message(1), Inline),
        field(10, "domain", Message(28), Inline),
    ]),
    layout("mesos.v1.AgentInfo.Capability", false, &[
    ]),
    layout("mesos.v1.Attribute", false, &[
        field(1, "name", Text, Inline),
        field(3, "scalar", Message(110), Inline),
        field(4, "ranges", Message(109), Inline),
        field(5, "text", Message(112), Inline),
        field(6, "set", Message(111), Inline),
    ]),
    layout("mesos.v1.CapabilityInfo", false, &[
        field(1, "capabilities", Numbers, List(size_of::<u64>())),
    ]),
    layout("mesos.v1.CgroupInfo", false, &[
        field(1, "net_cls", Message(7), Inline),
    ]),
    layout("mesos.v1.CgroupInfo.NetCls", false, &[
    ]),
    layout("mesos.v1.CheckInfo", false, &[
        field(2, "command", Message(9), Inline),
        field(3, "http", Message(11), Inline),
        field(7, "tcp", Message(12), Inline),
        field(1000, "grpc", Message(10), Inline),
    ]),
    layout("mesos.v1.CheckInfo.Command", false, &[
        field(1, "command", Message(18), Inline),
    ]),
    layout("mesos.v1.CheckInfo.Grpc", false, &[
        field(2, "service", Text, Inline),
    ]),
    layout("mesos.v1.CheckInfo.Http", false, &[
        field(2, "path", Text, Inline),
    ]),
    layout("mesos.v1.CheckInfo.Tcp", false, &[
    ]),
    layout("mesos.v1.CheckStatusInfo", false, &[
        field(2, "command", Message(14), Inline),
        field(3, "http", Message(16), Inline),
        field(4, "tcp", Message(17), Inline),
        field(1000, "grpc", Message(15), Inline),
    ]),
    layout("mesos.v1.CheckStatusInfo.Command", false, &[
    ]),
    layout("mesos.v1.CheckStatusInfo.Grpc", false, &[
    ]),
    layout("mesos.v1.CheckStatusInfo.Http", false, &[
    ]),
    layout("mesos.v1.CheckStatusInfo.Tcp", false, &[
    ]),
    layout("mesos.v1.CommandInfo", false, &[
        field(1, "uris", Message(19), List(size_of::<crate::mesos::v1::command_info::Uri>())),
        field(2, "environment", Message(33), Inline),
        field(3, "value", Text, Inline),
        field(5, "user", Text, Inline),
        field(7, "arguments", Text, List(size_of::<String>())),
    ]),
    layout("mesos.v1.CommandInfo.URI", false, &[
        field(1, "value", Text, Inline),
        field(5, "output_file", Text, Inline),
        field(1000, "checksum", Text, Inline),
    ]),
    layout("mesos.v1.ContainerID", false, &[
        field(1, "value", Text, Inline),
        field(2, "parent", Message(20), Boxed(size_of::<crate::mesos::v1::ContainerId>())),
    ]),
    layout("mesos.v1.ContainerInfo", false, &[
        field(2, "volumes", Message(113), List(size_of::<crate::mesos::v1::Volume>())),
        field(3, "docker", Message(22), Inline),
        field(4, "hostname", Text, Inline),
        field(5, "mesos", Message(24), Inline),
        field(7, "network_infos", Message(55), List(size_of::<crate::mesos::v1::NetworkInfo>())),
        field(8, "linux_info", Message(52), Inline),
        field(9, "rlimit_info", Message(79), Inline),
        field(10, "tty_info", Message(96), Inline),
    ]),
    layout("mesos.v1.ContainerInfo.DockerInfo", false, &[
        field(1, "image", Text, Inline),
        field(3, "port_mappings", Message(23), List(size_of::<crate::mesos::v1::container_info::docker_info::PortMapping>())),
        field(5, "parameters", Message(75), List(size_of::<crate::mesos::v1::Parameter>())),
        field(7, "volume_driver", Text, Inline),
    ]),
    layout("mesos.v1.ContainerInfo.DockerInfo.PortMapping", false, &[
        field(3, "protocol", Text, Inline),
    ]),
    layout("mesos.v1.ContainerInfo.MesosInfo", false, &[
        field(1, "image", Message(46), Inline),
    ]),
    layout("mesos.v1.ContainerStatus", false, &[
        field(1, "network_infos", Message(55), List(size_of::<crate::mesos::v1::NetworkInfo>())),
        field(2, "cgroup_info", Message(6), Inline),
        field(4, "container_id", Message(20), Inline),
    ]),
    layout("mesos.v1.Credential", false, &[
        field(1, "principal", Text, Inline),
        field(2, "secret", Text, Inline),
    ]),
    layout("mesos.v1.DiscoveryInfo", false, &[
        field(2, "name", Text, Inline),
        field(3, "environment", Text, Inline),
        field(4, "location", Text, Inline),
        field(5, "version", Text, Inline),
        field(6, "ports", Message(78), Inline),
        field(7, "labels", Message(51), Inline),
    ]),
    layout("mesos.v1.DomainInfo", false, &[
        field(1, "fault_domain", Message(29), Inline),
    ]),
    layout("mesos.v1.DomainInfo.FaultDomain", false, &[
        field(1, "region", Message(30), Inline),
        field(2, "zone", Message(31), Inline),
    ]),
    layout("mesos.v1.DomainInfo.FaultDomain.RegionInfo", false, &[
        field(1, "name", Text, Inline),
    ]),
    layout("mesos.v1.DomainInfo.FaultDomain.ZoneInfo", false, &[
        field(1, "name", Text, Inline),
    ]),
    layout("mesos.v1.DurationInfo", false, &[
    ]),
    layout("mesos.v1.Environment", false, &[
        field(1, "variables", Message(34), List(size_of::<crate::mesos::v1::environment::Variable>())),
    ]),
    layout("mesos.v1.Environment.Variable", false, &[
        field(1, "name", Text, Inline),
        field(2, "value", Text, Inline),
        field(4, "secret", Message(93), Inline),
    ]),
    layout("mesos.v1.ExecutorID", false, &[
        field(1, "value", Text, Inline),
    ]),
    layout("mesos.v1.ExecutorInfo", false, &[
        field(1, "executor_id", Message(35), Inline),
        field(4, "data", Text, Inline),
        field(5, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
        field(7, "command", Message(18), Inline),
        field(8, "framework_id", Message(38), Inline),
        field(9, "name", Text, Inline),
        field(10, "source", Text, Inline),
        field(11, "container", Message(21), Boxed(size_of::<crate::mesos::v1::ContainerInfo>())),
        field(12, "discovery", Message(27), Boxed(size_of::<crate::mesos::v1::DiscoveryInfo>())),
        field(13, "shutdown_grace_period", Message(32), Inline),
        field(14, "labels", Message(51), Inline),
    ]),
    layout("mesos.v1.Filters", false, &[
    ]),
    layout("mesos.v1.FrameworkID", false, &[
        field(1, "value", Text, Inline),
    ]),
    layout("mesos.v1.FrameworkInfo", false, &[
        field(1, "user", Text, Inline),
        field(2, "name", Text, Inline),
        field(3, "id", Message(38), Inline),
        field(6, "role", Text, Inline),
        field(7, "hostname", Text, Inline),
        field(8, "principal", Text, Inline),
        field(9, "webui_url", Text, Inline),
        field(10, "capabilities", Message(40), List(size_of::<crate::mesos::v1::framework_info::Capability>())),
        field(11, "labels", Message(51), Inline),
        field(12, "roles", Text, List(size_of::<String>())),
        field(13, "offer_filters", Message(41), List(map_entry(size_of::<crate::mesos::v1::OfferFilters>()))),
    ]),
    layout("mesos.v1.FrameworkInfo.Capability", false, &[
    ]),
    layout("mesos.v1.FrameworkInfo.OfferFiltersEntry", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Message(69), Inline),
    ]),
    layout("mesos.v1.HealthCheck", false, &[
        field(1, "http", Message(44), Inline),
        field(7, "command", Message(18), Inline),
        field(9, "tcp", Message(45), Inline),
        field(1000, "grpc", Message(43), Inline),
    ]),
    layout("mesos.v1.HealthCheck.GRPCCheckInfo", false, &[
        field(2, "service", Text, Inline),
    ]),
    layout("mesos.v1.HealthCheck.HTTPCheckInfo", false, &[
        field(2, "path", Text, Inline),
        field(3, "scheme", Text, Inline),
        field(4, "statuses", Numbers, List(size_of::<u64>())),
    ]),
    layout("mesos.v1.HealthCheck.TCPCheckInfo", false, &[
    ]),
    layout("mesos.v1.Image", false, &[
        field(2, "appc", Message(47), Inline),
        field(3, "docker", Message(48), Inline),
    ]),
    layout("mesos.v1.Image.Appc", false, &[
        field(1, "name", Text, Inline),
        field(2, "id", Text, Inline),
        field(3, "labels", Message(51), Inline),
    ]),
    layout("mesos.v1.Image.Docker", false, &[
        field(1, "name", Text, Inline),
        field(2, "credential", Message(26), Inline),
        field(3, "config", Message(93), Inline),
    ]),
    layout("mesos.v1.KillPolicy", false, &[
        field(1, "grace_period", Message(32), Inline),
    ]),
    layout("mesos.v1.Label", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Text, Inline),
    ]),
    layout("mesos.v1.Labels", false, &[
        field(1, "labels", Message(50), List(size_of::<crate::mesos::v1::Label>())),
    ]),
    layout("mesos.v1.LinuxInfo", false, &[
        field(1, "capability_info", Message(5), Inline),
        field(2, "bounding_capabilities", Message(5), Inline),
        field(3, "effective_capabilities", Message(5), Inline),
        field(5, "seccomp", Message(92), Inline),
    ]),
    layout("mesos.v1.MachineID", false, &[
        field(1, "hostname", Text, Inline),
        field(2, "ip", Text, Inline),
    ]),
    layout("mesos.v1.MountPropagation", false, &[
    ]),
    layout("mesos.v1.NetworkInfo", false, &[
        field(3, "groups", Text, List(size_of::<String>())),
        field(4, "labels", Message(51), Inline),
        field(5, "ip_addresses", Message(56), List(size_of::<crate::mesos::v1::network_info::IpAddress>())),
        field(6, "name", Text, Inline),
        field(7, "port_mappings", Message(57), List(size_of::<crate::mesos::v1::network_info::PortMapping>())),
    ]),
    layout("mesos.v1.NetworkInfo.IPAddress", false, &[
        field(2, "ip_address", Text, Inline),
    ]),
    layout("mesos.v1.NetworkInfo.PortMapping", false, &[
        field(3, "protocol", Text, Inline),
    ]),
    layout("mesos.v1.Offer.Operation", false, &[
        field(2, "launch", Message(64), Inline),
        field(3, "reserve", Message(66), Inline),
        field(4, "unreserve", Message(68), Inline),
        field(5, "create", Message(59), Inline),
        field(6, "destroy", Message(61), Inline),
        field(7, "launch_group", Message(65), Boxed(size_of::<crate::mesos::v1::offer::operation::LaunchGroup>())),
        field(12, "id", Message(74), Inline),
        field(13, "grow_volume", Message(63), Boxed(size_of::<crate::mesos::v1::offer::operation::GrowVolume>())),
        field(14, "shrink_volume", Message(67), Boxed(size_of::<crate::mesos::v1::offer::operation::ShrinkVolume>())),
        field(15, "create_disk", Message(60), Boxed(size_of::<crate::mesos::v1::offer::operation::CreateDisk>())),
        field(16, "destroy_disk", Message(62), Boxed(size_of::<crate::mesos::v1::offer::operation::DestroyDisk>())),
    ]),
    layout("mesos.v1.Offer.Operation.Create", false, &[
        field(1, "volumes", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.Offer.Operation.CreateDisk", false, &[
        field(1, "source", Message(82), Inline),
        field(3, "target_profile", Text, Inline),
    ]),
    layout("mesos.v1.Offer.Operation.Destroy", false, &[
        field(1, "volumes", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.Offer.Operation.DestroyDisk", false, &[
        field(1, "source", Message(82), Inline),
    ]),
    layout("mesos.v1.Offer.Operation.GrowVolume", false, &[
        field(1, "volume", Message(82), Inline),
        field(2, "addition", Message(82), Inline),
    ]),
    layout("mesos.v1.Offer.Operation.Launch", false, &[
        field(1, "task_infos", Message(102), List(size_of::<crate::mesos::v1::TaskInfo>())),
    ]),
    layout("mesos.v1.Offer.Operation.LaunchGroup", false, &[
        field(1, "executor", Message(36), Inline),
        field(2, "task_group", Message(100), Inline),
    ]),
    layout("mesos.v1.Offer.Operation.Reserve", false, &[
        field(1, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
        field(2, "source", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.Offer.Operation.ShrinkVolume", false, &[
        field(1, "volume", Message(82), Inline),
        field(2, "subtract", Message(110), Inline),
    ]),
    layout("mesos.v1.Offer.Operation.Unreserve", false, &[
        field(1, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.OfferFilters", false, &[
        field(1, "min_allocatable_resources", Message(70), Inline),
    ]),
    layout("mesos.v1.OfferFilters.MinAllocatableResources", false, &[
        field(1, "quantities", Message(71), List(size_of::<crate::mesos::v1::offer_filters::ResourceQuantities>())),
    ]),
    layout("mesos.v1.OfferFilters.ResourceQuantities", false, &[
        field(1, "quantities", Message(72), List(map_entry(size_of::<crate::mesos::v1::value::Scalar>()))),
    ]),
    layout("mesos.v1.OfferFilters.ResourceQuantities.QuantitiesEntry", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Message(110), Inline),
    ]),
    layout("mesos.v1.OfferID", false, &[
        field(1, "value", Text, Inline),
    ]),
    layout("mesos.v1.OperationID", false, &[
        field(1, "value", Text, Inline),
    ]),
    layout("mesos.v1.Parameter", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Text, Inline),
    ]),
    layout("mesos.v1.Parameters", false, &[
        field(1, "parameter", Message(75), List(size_of::<crate::mesos::v1::Parameter>())),
    ]),
    layout("mesos.v1.Port", false, &[
        field(2, "name", Text, Inline),
        field(3, "protocol", Text, Inline),
        field(5, "labels", Message(51), Inline),
    ]),
    layout("mesos.v1.Ports", false, &[
        field(1, "ports", Message(77), List(size_of::<crate::mesos::v1::Port>())),
    ]),
    layout("mesos.v1.RLimitInfo", false, &[
        field(1, "rlimits", Message(80), List(size_of::<crate::mesos::v1::r_limit_info::RLimit>())),
    ]),
    layout("mesos.v1.RLimitInfo.RLimit", false, &[
    ]),
    layout("mesos.v1.Request", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(2, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.Resource", false, &[
        field(1, "name", Text, Inline),
        field(3, "scalar", Message(110), Inline),
        field(4, "ranges", Message(109), Inline),
        field(5, "set", Message(111), Inline),
        field(6, "role", Text, Inline),
        field(7, "disk", Message(84), Boxed(size_of::<crate::mesos::v1::resource::DiskInfo>())),
        field(8, "reservation", Message(89), Boxed(size_of::<crate::mesos::v1::resource::ReservationInfo>())),
        field(9, "revocable", Message(90), Inline),
        field(10, "shared", Message(91), Inline),
        field(11, "allocation_info", Message(83), Inline),
        field(13, "reservations", Message(89), List(size_of::<crate::mesos::v1::resource::ReservationInfo>())),
    ]),
    layout("mesos.v1.Resource.AllocationInfo", false, &[
        field(1, "role", Text, Inline),
    ]),
    layout("mesos.v1.Resource.DiskInfo", false, &[
        field(1, "persistence", Message(85), Inline),
        field(2, "volume", Message(113), Inline),
        field(3, "source", Message(86), Inline),
    ]),
    layout("mesos.v1.Resource.DiskInfo.Persistence", false, &[
        field(1, "id", Text, Inline),
        field(2, "principal", Text, Inline),
    ]),
    layout("mesos.v1.Resource.DiskInfo.Source", false, &[
        field(2, "path", Message(88), Inline),
        field(3, "mount", Message(87), Inline),
        field(4, "id", Text, Inline),
        field(5, "metadata", Message(51), Inline),
        field(6, "profile", Text, Inline),
        field(7, "vendor", Text, Inline),
    ]),
    layout("mesos.v1.Resource.DiskInfo.Source.Mount", false, &[
        field(1, "root", Text, Inline),
    ]),
    layout("mesos.v1.Resource.DiskInfo.Source.Path", false, &[
        field(1, "root", Text, Inline),
    ]),
    layout("mesos.v1.Resource.ReservationInfo", false, &[
        field(1, "principal", Text, Inline),
        field(2, "labels", Message(51), Inline),
        field(3, "role", Text, Inline),
        field(1000, "id", Text, Inline),
    ]),
    layout("mesos.v1.Resource.RevocableInfo", false, &[
    ]),
    layout("mesos.v1.Resource.SharedInfo", false, &[
    ]),
    layout("mesos.v1.SeccompInfo", false, &[
        field(1, "profile_name", Text, Inline),
    ]),
    layout("mesos.v1.Secret", false, &[
        field(2, "reference", Message(94), Inline),
        field(3, "value", Message(95), Inline),
    ]),
    layout("mesos.v1.Secret.Reference", false, &[
        field(1, "name", Text, Inline),
        field(2, "key", Text, Inline),
    ]),
    layout("mesos.v1.Secret.Value", false, &[
        field(1, "data", Text, Inline),
    ]),
    layout("mesos.v1.TTYInfo", false, &[
        field(1, "window_size", Message(97), Inline),
    ]),
    layout("mesos.v1.TTYInfo.WindowSize", false, &[
    ]),
    layout("mesos.v1.Task", false, &[
        field(1, "name", Text, Inline),
        field(2, "task_id", Message(101), Inline),
        field(3, "framework_id", Message(38), Inline),
        field(4, "executor_id", Message(35), Inline),
        field(5, "agent_id", Message(1), Inline),
        field(7, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
        field(8, "statuses", Message(105), List(size_of::<crate::mesos::v1::TaskStatus>())),
        field(10, "status_update_uuid", Text, Inline),
        field(11, "labels", Message(51), Inline),
        field(12, "discovery", Message(27), Boxed(size_of::<crate::mesos::v1::DiscoveryInfo>())),
        field(13, "container", Message(21), Boxed(size_of::<crate::mesos::v1::ContainerInfo>())),
        field(14, "user", Text, Inline),
        field(15, "health_check", Message(42), Boxed(size_of::<crate::mesos::v1::HealthCheck>())),
        field(16, "kill_policy", Message(49), Inline),
        field(17, "limits", Message(99), List(map_entry(size_of::<crate::mesos::v1::value::Scalar>()))),
    ]),
    layout("mesos.v1.Task.LimitsEntry", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Message(110), Inline),
    ]),
    layout("mesos.v1.TaskGroupInfo", false, &[
        field(1, "tasks", Message(102), List(size_of::<crate::mesos::v1::TaskInfo>())),
    ]),
    layout("mesos.v1.TaskID", false, &[
        field(1, "value", Text, Inline),
    ]),
    layout("mesos.v1.TaskInfo", false, &[
        field(1, "name", Text, Inline),
        field(2, "task_id", Message(101), Inline),
        field(3, "agent_id", Message(1), Inline),
        field(4, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
        field(5, "executor", Message(36), Boxed(size_of::<crate::mesos::v1::ExecutorInfo>())),
        field(6, "data", Text, Inline),
        field(7, "command", Message(18), Inline),
        field(8, "health_check", Message(42), Boxed(size_of::<crate::mesos::v1::HealthCheck>())),
        field(9, "container", Message(21), Boxed(size_of::<crate::mesos::v1::ContainerInfo>())),
        field(10, "labels", Message(51), Inline),
        field(11, "discovery", Message(27), Boxed(size_of::<crate::mesos::v1::DiscoveryInfo>())),
        field(12, "kill_policy", Message(49), Inline),
        field(13, "check", Message(8), Boxed(size_of::<crate::mesos::v1::CheckInfo>())),
        field(14, "max_completion_time", Message(32), Inline),
        field(15, "limits", Message(103), List(map_entry(size_of::<crate::mesos::v1::value::Scalar>()))),
    ]),
    layout("mesos.v1.TaskInfo.LimitsEntry", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Message(110), Inline),
    ]),
    layout("mesos.v1.TaskResourceLimitation", false, &[
        field(1, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.TaskStatus", false, &[
        field(1, "task_id", Message(101), Inline),
        field(3, "data", Text, Inline),
        field(4, "message", Text, Inline),
        field(5, "agent_id", Message(1), Inline),
        field(7, "executor_id", Message(35), Inline),
        field(11, "uuid", Text, Inline),
        field(12, "labels", Message(51), Inline),
        field(13, "container_status", Message(25), Inline),
        field(14, "unreachable_time", Message(106), Inline),
        field(15, "check_status", Message(13), Inline),
        field(16, "limitation", Message(104), Inline),
    ]),
    layout("mesos.v1.TimeInfo", false, &[
    ]),
    layout("mesos.v1.Unavailability", false, &[
        field(1, "start", Message(106), Inline),
        field(2, "duration", Message(32), Inline),
    ]),
    layout("mesos.v1.Value.Range", false, &[
    ]),
    layout("mesos.v1.Value.Ranges", false, &[
        field(1, "range", Message(108), List(size_of::<crate::mesos::v1::value::Range>())),
    ]),
    layout("mesos.v1.Value.Scalar", false, &[
    ]),
    layout("mesos.v1.Value.Set", false, &[
        field(1, "item", Text, List(size_of::<String>())),
    ]),
    layout("mesos.v1.Value.Text", false, &[
        field(1, "value", Text, Inline),
    ]),
    layout("mesos.v1.Volume", false, &[
        field(1, "container_path", Text, Inline),
        field(2, "host_path", Text, Inline),
        field(4, "image", Message(46), Inline),
        field(5, "source", Message(114), Inline),
    ]),
    layout("mesos.v1.Volume.Source", false, &[
        field(2, "docker_volume", Message(115), Inline),
        field(3, "sandbox_path", Message(117), Inline),
        field(4, "secret", Message(93), Inline),
        field(5, "host_path", Message(116), Inline),
    ]),
    layout("mesos.v1.Volume.Source.DockerVolume", false, &[
        field(1, "driver", Text, Inline),
        field(2, "name", Text, Inline),
        field(3, "driver_options", Message(76), Inline),
    ]),
    layout("mesos.v1.Volume.Source.HostPath", false, &[
        field(1, "path", Text, Inline),
        field(2, "mount_propagation", Message(54), Inline),
    ]),
    layout("mesos.v1.Volume.Source.SandboxPath", false, &[
        field(2, "path", Text, Inline),
    ]),
    layout("mesos.v1.WeightInfo", false, &[
        field(2, "role", Text, Inline),
    ]),
    layout("mesos.v1.agent.Call", true, &[
        field(2, "get_metrics", Message(123), Inline),
        field(3, "set_logging_level", Message(135), Inline),
        field(4, "list_files", Message(130), Inline),
        field(5, "read_file", Message(132), Inline),
        field(6, "launch_nested_container", Message(128), Inline),
        field(7, "wait_nested_container", Message(137), Inline),
        field(8, "kill_nested_container", Message(125), Inline),
        field(9, "launch_nested_container_session", Message(129), Inline),
        field(10, "attach_container_input", Message(120), Inline),
        field(11, "attach_container_output", Message(121), Inline),
        field(12, "remove_nested_container", Message(134), Inline),
        field(13, "launch_container", Message(126), Inline),
        field(14, "wait_container", Message(136), Inline),
        field(15, "kill_container", Message(124), Inline),
        field(16, "remove_container", Message(133), Inline),
        field(20, "get_containers", Message(122), Inline),
        field(21, "prune_images", Message(131), Inline),
    ]),
    layout("mesos.v1.agent.Call.AttachContainerInput", false, &[
        field(2, "container_id", Message(20), Inline),
        field(3, "process_io", Message(138), Inline),
    ]),
    layout("mesos.v1.agent.Call.AttachContainerOutput", false, &[
        field(1, "container_id", Message(20), Inline),
    ]),
    layout("mesos.v1.agent.Call.GetContainers", false, &[
    ]),
    layout("mesos.v1.agent.Call.GetMetrics", false, &[
        field(1, "timeout", Message(32), Inline),
    ]),
    layout("mesos.v1.agent.Call.KillContainer", false, &[
        field(1, "container_id", Message(20), Inline),
    ]),
    layout("mesos.v1.agent.Call.KillNestedContainer", false, &[
        field(1, "container_id", Message(20), Inline),
    ]),
    layout("mesos.v1.agent.Call.LaunchContainer", false, &[
        field(1, "container_id", Message(20), Inline),
        field(2, "command", Message(18), Inline),
        field(3, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
        field(4, "container", Message(21), Inline),
        field(5, "limits", Message(127), List(map_entry(size_of::<crate::mesos::v1::value::Scalar>()))),
    ]),
    layout("mesos.v1.agent.Call.LaunchContainer.LimitsEntry", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Message(110), Inline),
    ]),
    layout("mesos.v1.agent.Call.LaunchNestedContainer", false, &[
        field(1, "container_id", Message(20), Inline),
        field(2, "command", Message(18), Inline),
        field(3, "container", Message(21), Inline),
    ]),
    layout("mesos.v1.agent.Call.LaunchNestedContainerSession", false, &[
        field(1, "container_id", Message(20), Inline),
        field(2, "command", Message(18), Inline),
        field(3, "container", Message(21), Inline),
    ]),
    layout("mesos.v1.agent.Call.ListFiles", false, &[
        field(1, "path", Text, Inline),
    ]),
    layout("mesos.v1.agent.Call.PruneImages", false, &[
        field(1, "excluded_images", Message(46), List(size_of::<crate::mesos::v1::Image>())),
    ]),
    layout("mesos.v1.agent.Call.ReadFile", false, &[
        field(1, "path", Text, Inline),
    ]),
    layout("mesos.v1.agent.Call.RemoveContainer", false, &[
        field(1, "container_id", Message(20), Inline),
    ]),
    layout("mesos.v1.agent.Call.RemoveNestedContainer", false, &[
        field(1, "container_id", Message(20), Inline),
    ]),
    layout("mesos.v1.agent.Call.SetLoggingLevel", false, &[
        field(2, "duration", Message(32), Inline),
    ]),
    layout("mesos.v1.agent.Call.WaitContainer", false, &[
        field(1, "container_id", Message(20), Inline),
    ]),
    layout("mesos.v1.agent.Call.WaitNestedContainer", false, &[
        field(1, "container_id", Message(20), Inline),
    ]),
    layout("mesos.v1.agent.ProcessIO", false, &[
        field(2, "data", Message(141), Inline),
        field(3, "control", Message(139), Inline),
    ]),
    layout("mesos.v1.agent.ProcessIO.Control", false, &[
        field(2, "tty_info", Message(96), Inline),
        field(3, "heartbeat", Message(140), Inline),
    ]),
    layout("mesos.v1.agent.ProcessIO.Control.Heartbeat", false, &[
        field(1, "interval", Message(32), Inline),
    ]),
    layout("mesos.v1.agent.ProcessIO.Data", false, &[
        field(2, "data", Text, Inline),
    ]),
    layout("mesos.v1.executor.Call", true, &[
        field(1, "executor_id", Message(35), Inline),
        field(2, "framework_id", Message(38), Inline),
        field(4, "subscribe", Message(144), Inline),
        field(5, "update", Message(145), Inline),
        field(6, "message", Message(143), Inline),
    ]),
    layout("mesos.v1.executor.Call.Message", false, &[
        field(2, "data", Text, Inline),
    ]),
    layout("mesos.v1.executor.Call.Subscribe", false, &[
        field(1, "unacknowledged_tasks", Message(102), List(size_of::<crate::mesos::v1::TaskInfo>())),
        field(2, "unacknowledged_updates", Message(145), List(size_of::<crate::mesos::v1::executor::call::Update>())),
    ]),
    layout("mesos.v1.executor.Call.Update", false, &[
        field(1, "status", Message(105), Inline),
    ]),
    layout("mesos.v1.maintenance.Schedule", false, &[
        field(1, "windows", Message(147), List(size_of::<crate::mesos::v1::maintenance::Window>())),
    ]),
    layout("mesos.v1.maintenance.Window", false, &[
        field(1, "machine_ids", Message(53), List(size_of::<crate::mesos::v1::MachineId>())),
        field(2, "unavailability", Message(107), Inline),
    ]),
    layout("mesos.v1.master.Call", true, &[
        field(2, "get_metrics", Message(156), Inline),
        field(3, "set_logging_level", Message(165), Inline),
        field(4, "list_files", Message(159), Inline),
        field(5, "read_file", Message(162), Inline),
        field(6, "update_weights", Message(174), Inline),
        field(7, "reserve_resources", Message(164), Inline),
        field(8, "unreserve_resources", Message(171), Inline),
        field(9, "create_volumes", Message(150), Inline),
        field(10, "destroy_volumes", Message(152), Inline),
        field(11, "update_maintenance_schedule", Message(172), Inline),
        field(12, "start_maintenance", Message(168), Inline),
        field(13, "stop_maintenance", Message(169), Inline),
        field(14, "set_quota", Message(166), Inline),
        field(15, "remove_quota", Message(163), Inline),
        field(16, "teardown", Message(170), Inline),
        field(17, "mark_agent_gone", Message(160), Inline),
        field(18, "grow_volume", Message(157), Inline),
        field(19, "shrink_volume", Message(167), Inline),
        field(20, "update_quota", Message(173), Inline),
        field(21, "drain_agent", Message(153), Inline),
        field(22, "deactivate_agent", Message(151), Inline),
        field(23, "reactivate_agent", Message(161), Inline),
        field(1000, "kill_task", Message(158), Inline),
        field(1001, "explain", Message(154), Inline),
        field(1003, "get_events", Message(155), Inline),
        field(1005, "ask", Message(149), Inline),
    ]),
    layout("mesos.v1.master.Call.Ask", false, &[
        field(1, "framework_id", Message(38), Inline),
        field(2, "method", Text, Inline),
        field(3, "path", Text, Inline),
        field(4, "body", Text, Inline),
        field(5, "timeout", Message(32), Inline),
        field(6, "accept_encoding", Text, Inline),
    ]),
    layout("mesos.v1.master.Call.CreateVolumes", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(2, "volumes", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.master.Call.DeactivateAgent", false, &[
        field(1, "agent_id", Message(1), Inline),
    ]),
    layout("mesos.v1.master.Call.DestroyVolumes", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(2, "volumes", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.master.Call.DrainAgent", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(2, "max_grace_period", Message(0), Inline),
    ]),
    layout("mesos.v1.master.Call.Explain", false, &[
        field(1, "framework_id", Message(38), Inline),
        field(2, "role", Text, Inline),
    ]),
    layout("mesos.v1.master.Call.GetEvents", false, &[
        field(2, "since", Message(106), Inline),
        field(3, "wait", Message(32), Inline),
    ]),
    layout("mesos.v1.master.Call.GetMetrics", false, &[
        field(1, "timeout", Message(32), Inline),
    ]),
    layout("mesos.v1.master.Call.GrowVolume", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(2, "volume", Message(82), Inline),
        field(3, "addition", Message(82), Inline),
    ]),
    layout("mesos.v1.master.Call.KillTask", false, &[
        field(1, "framework_id", Message(38), Inline),
        field(2, "task_id", Message(101), Inline),
        field(3, "kill_policy", Message(49), Inline),
    ]),
    layout("mesos.v1.master.Call.ListFiles", false, &[
        field(1, "path", Text, Inline),
    ]),
    layout("mesos.v1.master.Call.MarkAgentGone", false, &[
        field(1, "agent_id", Message(1), Inline),
    ]),
    layout("mesos.v1.master.Call.ReactivateAgent", false, &[
        field(1, "agent_id", Message(1), Inline),
    ]),
    layout("mesos.v1.master.Call.ReadFile", false, &[
        field(1, "path", Text, Inline),
    ]),
    layout("mesos.v1.master.Call.RemoveQuota", false, &[
        field(1, "role", Text, Inline),
    ]),
    layout("mesos.v1.master.Call.ReserveResources", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(2, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
        field(3, "source", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.master.Call.SetLoggingLevel", false, &[
        field(2, "duration", Message(32), Inline),
    ]),
    layout("mesos.v1.master.Call.SetQuota", false, &[
        field(1, "quota_request", Message(178), Inline),
    ]),
    layout("mesos.v1.master.Call.ShrinkVolume", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(2, "volume", Message(82), Inline),
        field(3, "subtract", Message(110), Inline),
    ]),
    layout("mesos.v1.master.Call.StartMaintenance", false, &[
        field(1, "machines", Message(53), List(size_of::<crate::mesos::v1::MachineId>())),
    ]),
    layout("mesos.v1.master.Call.StopMaintenance", false, &[
        field(1, "machines", Message(53), List(size_of::<crate::mesos::v1::MachineId>())),
    ]),
    layout("mesos.v1.master.Call.Teardown", false, &[
        field(1, "framework_id", Message(38), Inline),
    ]),
    layout("mesos.v1.master.Call.UnreserveResources", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(2, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.master.Call.UpdateMaintenanceSchedule", false, &[
        field(1, "schedule", Message(146), Inline),
    ]),
    layout("mesos.v1.master.Call.UpdateQuota", false, &[
        field(2, "quota_configs", Message(175), List(size_of::<crate::mesos::v1::quota::QuotaConfig>())),
    ]),
    layout("mesos.v1.master.Call.UpdateWeights", false, &[
        field(1, "weight_infos", Message(118), List(size_of::<crate::mesos::v1::WeightInfo>())),
    ]),
    layout("mesos.v1.quota.QuotaConfig", false, &[
        field(1, "role", Text, Inline),
        field(2, "guarantees", Message(176), List(map_entry(size_of::<crate::mesos::v1::value::Scalar>()))),
        field(3, "limits", Message(177), List(map_entry(size_of::<crate::mesos::v1::value::Scalar>()))),
    ]),
    layout("mesos.v1.quota.QuotaConfig.GuaranteesEntry", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Message(110), Inline),
    ]),
    layout("mesos.v1.quota.QuotaConfig.LimitsEntry", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Message(110), Inline),
    ]),
    layout("mesos.v1.quota.QuotaRequest", false, &[
        field(2, "role", Text, Inline),
        field(3, "guarantee", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("mesos.v1.scheduler.AttributeConstraint", false, &[
        field(1, "selector", Message(187), Inline),
        field(2, "predicate", Message(180), Inline),
    ]),
    layout("mesos.v1.scheduler.AttributeConstraint.Predicate", false, &[
        field(1, "exists", Message(181), Inline),
        field(2, "not_exists", Message(182), Inline),
        field(3, "text_equals", Message(183), Inline),
        field(4, "text_not_equals", Message(185), Inline),
        field(5, "text_matches", Message(184), Inline),
        field(6, "text_not_matches", Message(186), Inline),
    ]),
    layout("mesos.v1.scheduler.AttributeConstraint.Predicate.Exists", false, &[
    ]),
    layout("mesos.v1.scheduler.AttributeConstraint.Predicate.NotExists", false, &[
    ]),
    layout("mesos.v1.scheduler.AttributeConstraint.Predicate.TextEquals", false, &[
        field(1, "value", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.AttributeConstraint.Predicate.TextMatches", false, &[
        field(1, "regex", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.AttributeConstraint.Predicate.TextNotEquals", false, &[
        field(1, "value", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.AttributeConstraint.Predicate.TextNotMatches", false, &[
        field(1, "regex", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.AttributeConstraint.Selector", false, &[
        field(2, "attribute_name", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.Call", true, &[
        field(1, "framework_id", Message(38), Inline),
        field(3, "subscribe", Message(209), Boxed(size_of::<crate::mesos::v1::scheduler::call::Subscribe>())),
        field(4, "accept", Message(189), Inline),
        field(5, "decline", Message(195), Inline),
        field(6, "kill", Message(197), Inline),
        field(7, "shutdown", Message(208), Inline),
        field(8, "acknowledge", Message(192), Inline),
        field(9, "reconcile", Message(201), Inline),
        field(10, "message", Message(198), Inline),
        field(11, "request", Message(206), Inline),
        field(13, "accept_inverse_offers", Message(191), Inline),
        field(14, "decline_inverse_offers", Message(196), Inline),
        field(15, "revive", Message(207), Inline),
        field(16, "suppress", Message(210), Inline),
        field(17, "acknowledge_operation_status", Message(193), Inline),
        field(18, "reconcile_operations", Message(203), Inline),
        field(19, "update_framework", Message(211), Boxed(size_of::<crate::mesos::v1::scheduler::call::UpdateFramework>())),
        field(1000, "report", Message(205), Inline),
        field(1001, "publish", Message(199), Inline),
        field(1002, "answer", Message(194), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Accept", false, &[
        field(1, "offer_ids", Message(73), List(size_of::<crate::mesos::v1::OfferId>())),
        field(2, "operations", Message(58), List(size_of::<crate::mesos::v1::offer::Operation>())),
        field(3, "filters", Message(37), Inline),
        field(1000, "gang", Message(190), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Accept.Gang", false, &[
        field(1, "id", Text, Inline),
        field(2, "members", Message(102), List(size_of::<crate::mesos::v1::TaskInfo>())),
        field(4, "max_wait", Message(32), Inline),
        field(5, "role", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.Call.AcceptInverseOffers", false, &[
        field(1, "inverse_offer_ids", Message(73), List(size_of::<crate::mesos::v1::OfferId>())),
        field(2, "filters", Message(37), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Acknowledge", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(2, "task_id", Message(101), Inline),
        field(3, "uuid", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.Call.AcknowledgeOperationStatus", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(3, "uuid", Text, Inline),
        field(4, "operation_id", Message(74), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Answer", false, &[
        field(3, "body", Text, Inline),
        field(4, "content_type", Text, Inline),
        field(5, "content_encoding", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Decline", false, &[
        field(1, "offer_ids", Message(73), List(size_of::<crate::mesos::v1::OfferId>())),
        field(2, "filters", Message(37), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.DeclineInverseOffers", false, &[
        field(1, "inverse_offer_ids", Message(73), List(size_of::<crate::mesos::v1::OfferId>())),
        field(2, "filters", Message(37), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Kill", false, &[
        field(1, "task_id", Message(101), Inline),
        field(2, "agent_id", Message(1), Inline),
        field(3, "kill_policy", Message(49), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Message", false, &[
        field(1, "agent_id", Message(1), Inline),
        field(2, "executor_id", Message(35), Inline),
        field(3, "data", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Publish", false, &[
        field(1, "subjects", Message(216), List(size_of::<crate::mesos::v1::scheduler::Subject>())),
        field(2, "removed", Message(200), List(size_of::<crate::mesos::v1::scheduler::call::publish::Name>())),
    ]),
    layout("mesos.v1.scheduler.Call.Publish.Name", false, &[
        field(1, "kind", Text, Inline),
        field(2, "name", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Reconcile", false, &[
        field(1, "tasks", Message(202), List(size_of::<crate::mesos::v1::scheduler::call::reconcile::Task>())),
    ]),
    layout("mesos.v1.scheduler.Call.Reconcile.Task", false, &[
        field(1, "task_id", Message(101), Inline),
        field(2, "agent_id", Message(1), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.ReconcileOperations", false, &[
        field(1, "operations", Message(204), List(size_of::<crate::mesos::v1::scheduler::call::reconcile_operations::Operation>())),
    ]),
    layout("mesos.v1.scheduler.Call.ReconcileOperations.Operation", false, &[
        field(1, "operation_id", Message(74), Inline),
        field(2, "agent_id", Message(1), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Report", false, &[
        field(1, "kind", Text, Inline),
        field(2, "subject", Text, Inline),
        field(3, "message", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Request", false, &[
        field(1, "requests", Message(81), List(size_of::<crate::mesos::v1::Request>())),
    ]),
    layout("mesos.v1.scheduler.Call.Revive", false, &[
        field(1, "roles", Text, List(size_of::<String>())),
    ]),
    layout("mesos.v1.scheduler.Call.Shutdown", false, &[
        field(1, "executor_id", Message(35), Inline),
        field(2, "agent_id", Message(1), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Subscribe", false, &[
        field(1, "framework_info", Message(39), Inline),
        field(2, "suppressed_roles", Text, List(size_of::<String>())),
        field(3, "offer_constraints", Message(212), Inline),
    ]),
    layout("mesos.v1.scheduler.Call.Suppress", false, &[
        field(1, "roles", Text, List(size_of::<String>())),
    ]),
    layout("mesos.v1.scheduler.Call.UpdateFramework", false, &[
        field(1, "framework_info", Message(39), Inline),
        field(2, "suppressed_roles", Text, List(size_of::<String>())),
        field(3, "offer_constraints", Message(212), Inline),
    ]),
    layout("mesos.v1.scheduler.OfferConstraints", false, &[
        field(1, "role_constraints", Message(215), List(map_entry(size_of::<crate::mesos::v1::scheduler::offer_constraints::RoleConstraints>()))),
    ]),
    layout("mesos.v1.scheduler.OfferConstraints.RoleConstraints", false, &[
        field(1, "groups", Message(214), List(size_of::<crate::mesos::v1::scheduler::offer_constraints::role_constraints::Group>())),
    ]),
    layout("mesos.v1.scheduler.OfferConstraints.RoleConstraints.Group", false, &[
        field(1, "attribute_constraints", Message(179), List(size_of::<crate::mesos::v1::scheduler::AttributeConstraint>())),
    ]),
    layout("mesos.v1.scheduler.OfferConstraints.RoleConstraintsEntry", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Message(213), Inline),
    ]),
    layout("mesos.v1.scheduler.Subject", false, &[
        field(1, "kind", Text, Inline),
        field(2, "name", Text, Inline),
        field(3, "role", Text, Inline),
        field(5, "state", Text, Inline),
        field(6, "text", Text, Inline),
        field(7, "since", Message(106), Inline),
        field(8, "figures", Message(217), List(size_of::<crate::mesos::v1::scheduler::subject::Figure>())),
        field(9, "parts", Message(218), List(size_of::<crate::mesos::v1::scheduler::subject::Part>())),
        field(10, "path", Text, Inline),
        field(11, "details", Text, Inline),
        field(12, "finding", Text, Inline),
        field(13, "reason", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.Subject.Figure", false, &[
        field(1, "name", Text, Inline),
        field(3, "unit", Text, Inline),
    ]),
    layout("mesos.v1.scheduler.Subject.Part", false, &[
        field(1, "name", Text, Inline),
        field(2, "task_id", Message(101), Inline),
        field(4, "state", Text, Inline),
        field(5, "text", Text, Inline),
    ]),
    layout("proffer.access.v1.AddPrincipal", false, &[
        field(1, "name", Text, Inline),
        field(2, "grants", Message(225), Inline),
        field(3, "token", Message(228), Inline),
    ]),
    layout("proffer.access.v1.ApplyGrants", false, &[
        field(1, "principals", Message(227), List(size_of::<crate::proffer::access::v1::NamedGrants>())),
    ]),
    layout("proffer.access.v1.AwaitKey", true, &[
        field(1, "known", Text, Inline),
    ]),
    layout("proffer.access.v1.Call", true, &[
        field(1, "whoami", Message(240), Inline),
        field(2, "show", Message(235), Inline),
        field(3, "add", Message(219), Inline),
        field(4, "remove", Message(231), Inline),
        field(5, "change", Message(223), Inline),
        field(6, "renew", Message(233), Inline),
        field(7, "apply", Message(220), Inline),
        field(8, "switch", Message(237), Inline),
        field(9, "task", Message(238), Inline),
        field(10, "pass", Message(230), Inline),
        field(11, "page", Message(229), Inline),
    ]),
    layout("proffer.access.v1.ChangeGrants", false, &[
        field(1, "name", Text, Inline),
        field(2, "add", Message(225), Inline),
        field(3, "remove", Message(225), Inline),
    ]),
    layout("proffer.access.v1.Grant", false, &[
        field(2, "roles", Text, List(size_of::<String>())),
    ]),
    layout("proffer.access.v1.Grants", false, &[
        field(1, "rights", Message(224), List(size_of::<crate::proffer::access::v1::Grant>())),
        field(2, "users", Text, List(size_of::<String>())),
        field(3, "namespaces", Text, List(size_of::<String>())),
    ]),
    layout("proffer.access.v1.JoinRequest", true, &[
        field(1, "token", Text, Inline),
        field(2, "public_key", Text, Inline),
    ]),
    layout("proffer.access.v1.NamedGrants", false, &[
        field(1, "name", Text, Inline),
        field(2, "grants", Message(225), Inline),
    ]),
    layout("proffer.access.v1.NewToken", false, &[
        field(1, "id", Text, Inline),
        field(2, "sha256", Text, Inline),
    ]),
    layout("proffer.access.v1.PageCode", false, &[
        field(1, "code", Text, Inline),
    ]),
    layout("proffer.access.v1.PassRequest", false, &[
        field(1, "agent_id", Text, Inline),
        field(3, "framework_id", Text, Inline),
        field(4, "executor_id", Text, Inline),
    ]),
    layout("proffer.access.v1.RemovePrincipal", false, &[
        field(1, "name", Text, Inline),
    ]),
    layout("proffer.access.v1.RenewCertificate", true, &[
        field(1, "public_key", Text, Inline),
    ]),
    layout("proffer.access.v1.RenewToken", false, &[
        field(1, "name", Text, Inline),
        field(2, "token", Message(228), Inline),
    ]),
    layout("proffer.access.v1.RotateKey", true, &[
    ]),
    layout("proffer.access.v1.ShowAccess", false, &[
        field(1, "seen", Message(239), List(size_of::<crate::proffer::access::v1::UnknownCaller>())),
    ]),
    layout("proffer.access.v1.StageKey", true, &[
        field(1, "cluster_key", Text, Inline),
    ]),
    layout("proffer.access.v1.SwitchMode", false, &[
        field(3, "seen", Message(239), List(size_of::<crate::proffer::access::v1::UnknownCaller>())),
    ]),
    layout("proffer.access.v1.TaskAccess", false, &[
        field(1, "framework_id", Text, Inline),
        field(2, "namespace", Text, Inline),
        field(3, "keys", Text, List(size_of::<String>())),
        field(4, "token", Text, Inline),
    ]),
    layout("proffer.access.v1.UnknownCaller", false, &[
        field(1, "name", Text, Inline),
        field(2, "address", Text, Inline),
    ]),
    layout("proffer.access.v1.Whoami", false, &[
    ]),
    layout("proffer.calls.v1.Calls", true, &[
        field(1, "calls", Message(242), List(size_of::<crate::proffer::calls::v1::NumberedCall>())),
    ]),
    layout("proffer.calls.v1.NumberedCall", false, &[
        field(2, "call", Message(188), Inline),
    ]),
    layout("proffer.certificates.v1.IssueRequest", true, &[
        field(1, "public_key", Text, Inline),
    ]),
    layout("proffer.link.v1.AgentMessage", true, &[
        field(1, "register", Message(256), Inline),
        field(2, "status_update", Message(260), Inline),
        field(3, "executor_message", Message(248), Inline),
        field(4, "executor_exited", Message(247), Inline),
        field(5, "pong", Message(251), Inline),
        field(6, "unregister", Message(263), Inline),
        field(7, "resources", Message(257), Inline),
        field(8, "freed", Message(249), Inline),
        field(9, "layout_applied", Message(250), Inline),
        field(10, "conditions", Message(246), Inline),
        field(11, "history_response", Message(299), Inline),
        field(12, "private_ports", Message(254), Inline),
        field(20, "at_share", Message(245), Inline),
    ]),
    layout("proffer.link.v1.AtShare", false, &[
        field(1, "tenant", Text, Inline),
        field(2, "limit", Text, Inline),
        field(3, "refusal", Text, Inline),
    ]),
    layout("proffer.link.v1.Conditions", false, &[
        field(2, "problems", Message(255), List(size_of::<crate::internal::proffer::link::v1::Problem>())),
    ]),
    layout("proffer.link.v1.ExecutorExited", false, &[
        field(1, "framework_id", Message(38), Inline),
        field(2, "executor_id", Message(35), Inline),
    ]),
    layout("proffer.link.v1.ExecutorMessage", false, &[
        field(1, "framework_id", Message(38), Inline),
        field(2, "executor_id", Message(35), Inline),
        field(3, "data", Text, Inline),
    ]),
    layout("proffer.link.v1.Freed", false, &[
        field(1, "framework_id", Message(38), Inline),
        field(2, "task_id", Message(101), Inline),
    ]),
    layout("proffer.link.v1.LayoutApplied", false, &[
        field(3, "failures", Message(266), List(size_of::<crate::internal::proffer::link::v1::VolumeFailure>())),
        field(4, "created", Message(267), List(size_of::<crate::internal::proffer::link::v1::VolumeName>())),
    ]),
    layout("proffer.link.v1.Pong", false, &[
        field(2, "usage", Message(264), Inline),
    ]),
    layout("proffer.link.v1.PortTable", false, &[
        field(2, "addresses", Text, List(size_of::<String>())),
        field(3, "ports", Message(253), List(size_of::<crate::internal::proffer::link::v1::PrivatePort>())),
    ]),
    layout("proffer.link.v1.PrivatePort", false, &[
        field(2, "roles", Text, List(size_of::<String>())),
        field(3, "addresses", Text, List(size_of::<String>())),
    ]),
    layout("proffer.link.v1.PrivatePortsReport", false, &[
        field(1, "table", Message(252), Inline),
        field(3, "known_agents", Text, List(size_of::<String>())),
    ]),
    layout("proffer.link.v1.Problem", false, &[
        field(2, "detail", Text, Inline),
        field(3, "volume", Message(82), Inline),
    ]),
    layout("proffer.link.v1.Register", false, &[
        field(2, "agent", Message(2), Inline),
        field(3, "version", Text, Inline),
        field(4, "capabilities", Message(3), List(size_of::<crate::mesos::v1::agent_info::Capability>())),
        field(5, "tasks", Message(98), List(size_of::<crate::mesos::v1::Task>())),
        field(6, "frameworks", Message(39), List(size_of::<crate::mesos::v1::FrameworkInfo>())),
        field(7, "executors", Message(36), List(size_of::<crate::mesos::v1::ExecutorInfo>())),
        field(8, "boot_id", Text, Inline),
        field(9, "starts", Message(259), Inline),
        field(10, "volumes", Message(262), Inline),
        field(11, "vacancies", Message(265), List(size_of::<crate::internal::proffer::link::v1::Vacancy>())),
    ]),
    layout("proffer.link.v1.Resources", false, &[
        field(1, "total", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("proffer.link.v1.RoleUsage", false, &[
        field(1, "role", Text, Inline),
    ]),
    layout("proffer.link.v1.Starts", false, &[
        field(1, "ids", Numbers, List(size_of::<u64>())),
    ]),
    layout("proffer.link.v1.StatusUpdate", false, &[
        field(1, "framework_id", Message(38), Inline),
        field(2, "status", Message(105), Inline),
    ]),
    layout("proffer.link.v1.StoredVolume", false, &[
        field(1, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
    ]),
    layout("proffer.link.v1.StoredVolumes", false, &[
        field(3, "volumes", Message(261), List(size_of::<crate::internal::proffer::link::v1::StoredVolume>())),
    ]),
    layout("proffer.link.v1.Unregister", false, &[
    ]),
    layout("proffer.link.v1.Usage", false, &[
        field(4, "roles", Message(258), List(size_of::<crate::internal::proffer::link::v1::RoleUsage>())),
    ]),
    layout("proffer.link.v1.Vacancy", false, &[
        field(1, "framework_id", Message(38), Inline),
        field(2, "role", Text, Inline),
        field(3, "workload", Text, Inline),
        field(4, "resources", Message(82), List(size_of::<crate::mesos::v1::Resource>())),
        field(6, "predecessors", Message(101), List(size_of::<crate::mesos::v1::TaskId>())),
    ]),
    layout("proffer.link.v1.VolumeFailure", false, &[
        field(1, "role", Text, Inline),
        field(2, "volume_id", Text, Inline),
        field(4, "message", Text, Inline),
    ]),
    layout("proffer.link.v1.VolumeName", false, &[
        field(1, "role", Text, Inline),
        field(2, "volume_id", Text, Inline),
    ]),
    layout("proffer.masters.v1.AddMaster", true, &[
        field(1, "master", Text, Inline),
        field(2, "replaces", Text, Inline),
    ]),
    layout("proffer.masters.v1.ListMasters", true, &[
    ]),
    layout("proffer.masters.v1.RemoveMaster", true, &[
        field(1, "master", Text, Inline),
    ]),
    layout("proffer.masters.v1.TakeBackup", true, &[
    ]),
    layout("proffer.masters.v1.TransferLeadership", true, &[
        field(1, "to", Text, Inline),
    ]),
    layout("proffer.membership.v1.Heartbeat", true, &[
        field(1, "framework", Text, Inline),
        field(2, "address", Text, Inline),
        field(4, "dns", Text, Inline),
        field(5, "loopback_hosts", Text, List(size_of::<String>())),
        field(6, "processes", Message(274), List(size_of::<crate::internal::proffer::membership::v1::Process>())),
    ]),
    layout("proffer.membership.v1.Process", false, &[
        field(1, "address", Text, Inline),
    ]),
    layout("proffer.membership.v1.WatchRequest", true, &[
        field(1, "known", Text, List(size_of::<String>())),
    ]),
    layout("proffer.principals.v1.Check", false, &[
        field(1, "principal", Text, Inline),
        field(2, "role", Text, Inline),
        field(3, "users", Text, List(size_of::<String>())),
    ]),
    layout("proffer.principals.v1.CheckRequest", true, &[
        field(1, "checks", Message(276), List(size_of::<crate::internal::proffer::principals::v1::Check>())),
    ]),
    layout("proffer.quota.v1.ListRequest", true, &[
    ]),
    layout("proffer.quota.v1.TaskBounds", false, &[
        field(1, "role", Text, Inline),
    ]),
    layout("proffer.quota.v1.UpdateRequest", true, &[
        field(1, "update_quota", Message(173), Inline),
        field(2, "task_bounds", Message(279), List(size_of::<crate::internal::proffer::quota::v1::TaskBounds>())),
    ]),
    layout("proffer.raft.v1.Envelope", true, &[
        field(2, "cluster_id", Text, Inline),
        field(5, "from_address", Text, Inline),
        field(6, "messages", Text, List(size_of::<bytes::Bytes>())),
    ]),
    layout("proffer.raft.v1.Founding", true, &[
        field(2, "cluster_id", Text, Inline),
        field(3, "cluster", Text, Inline),
        field(4, "members", Message(287), List(size_of::<crate::internal::proffer::registry::v1::Member>())),
    ]),
    layout("proffer.raft.v1.Introduction", true, &[
        field(3, "address", Text, Inline),
        field(5, "version", Text, Inline),
        field(6, "cluster_id", Text, Inline),
        field(7, "cluster", Text, Inline),
        field(8, "leader", Text, Inline),
        field(9, "peers", Text, List(size_of::<String>())),
        field(10, "pin", Text, Inline),
    ]),
    layout("proffer.raft.v1.JoinRequest", true, &[
        field(1, "newcomer", Message(283), Inline),
    ]),
    layout("proffer.raft.v1.SnapshotHead", false, &[
        field(2, "cluster_id", Text, Inline),
        field(5, "from_address", Text, Inline),
        field(6, "message", Text, Inline),
    ]),
    layout("proffer.raft.v1.SnapshotPiece", true, &[
        field(1, "head", Message(285), Inline),
        field(2, "data", Text, Inline),
    ]),
    layout("proffer.registry.v1.Member", false, &[
        field(2, "address", Text, Inline),
        field(4, "version", Text, Inline),
    ]),
    layout("proffer.security.v1.AuditObject", false, &[
        field(1, "name", Text, Inline),
        field(2, "role", Text, Inline),
    ]),
    layout("proffer.security.v1.ControlRequest", true, &[
        field(1, "framework", Text, Inline),
        field(2, "client", Text, Inline),
        field(3, "method", Text, Inline),
        field(4, "path", Text, Inline),
        field(6, "object", Message(288), Inline),
    ]),
    layout("proffer.security.v1.TokenCheck", true, &[
        field(1, "holder", Text, Inline),
        field(2, "scope", Message(230), Inline),
        field(3, "grants_hash", Text, Inline),
    ]),
    layout("proffer.state.v1.Call", true, &[
        field(1, "namespace", Text, Inline),
        field(2, "get", Message(294), Inline),
        field(3, "put", Message(297), Inline),
        field(4, "delete", Message(293), Inline),
        field(5, "list", Message(295), Inline),
    ]),
    layout("proffer.state.v1.Calls", true, &[
        field(1, "calls", Message(296), List(size_of::<crate::proffer::state::v1::NumberedCall>())),
    ]),
    layout("proffer.state.v1.Delete", false, &[
        field(1, "key", Text, Inline),
    ]),
    layout("proffer.state.v1.Get", false, &[
        field(1, "key", Text, Inline),
    ]),
    layout("proffer.state.v1.List", false, &[
        field(1, "prefix", Text, Inline),
        field(2, "after", Text, Inline),
    ]),
    layout("proffer.state.v1.NumberedCall", false, &[
        field(2, "call", Message(291), Inline),
    ]),
    layout("proffer.state.v1.Put", false, &[
        field(1, "key", Text, Inline),
        field(2, "value", Text, Inline),
    ]),
    layout("proffer.state.v1.Watch", true, &[
        field(1, "namespace", Text, Inline),
        field(2, "prefix", Text, Inline),
    ]),
    layout("proffer.tasks.v1.AgentResponse", false, &[
        field(2, "records", Message(302), List(size_of::<crate::internal::proffer::tasks::v1::Record>())),
        field(4, "owners", Message(300), List(size_of::<crate::internal::proffer::tasks::v1::Owner>())),
    ]),
    layout("proffer.tasks.v1.Owner", false, &[
        field(1, "role", Text, Inline),
        field(2, "principal", Text, Inline),
    ]),
    layout("proffer.tasks.v1.Query", true, &[
        field(1, "id", Text, Inline),
        field(2, "id_prefix", Text, Inline),
        field(3, "framework_id", Text, Inline),
        field(4, "agent_id", Text, Inline),
        field(5, "workload", Text, Inline),
        field(6, "workload_kind", Text, Inline),
        field(7, "labels", Message(50), List(size_of::<crate::mesos::v1::Label>())),
        field(8, "role", Text, Inline),
        field(9, "states", Numbers, List(size_of::<u64>())),
        field(13, "page_token", Text, Inline),
    ]),
    layout("proffer.tasks.v1.Record", false, &[
        field(1, "task", Message(98), Inline),
        field(2, "role", Text, Inline),
        field(3, "framework_name", Text, Inline),
        field(4, "principal", Text, Inline),
        field(5, "hostname", Text, Inline),
        field(9, "agent_address", Text, Inline),
    ]),
];
