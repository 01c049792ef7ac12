package costs

// declarations returns what each operation really costs, even where it should cost less. The name of a
// task is its kind.
func declarations() []declaration {
	const (
		large = Ext4 | XFS | Btrfs
		all   = Size | Data | Snapshots | Volumes

		stamps      = "The stamps grow with the logarithm of the size."
		crash       = "The replicas compare what the write log leaves in doubt."
		pieces      = "Scattered data fills more pieces of 4 MiB in a larger volume."
		shareServer = "No fixture has a share server."
	)
	var (
		constant = limits{}
		stored   = limits{data: Data, overhead: Size | Data | Snapshots}
		nominal  = limits{data: Size | Data, overhead: Size | Data}
		removal  = limits{overhead: Snapshots}
	)
	return []declaration{
		{"snapshot", large | Share, constant, ""},
		{"delete-snapshot", large | Share, constant, ""},
		{"extend", large | Share, constant, ""},
		{"promote", large, constant, ""},
		{"failover", large, constant, ""},
		{"group-snapshot", Ext4, constant, ""},
		{"allow", Ext4, constant, ""},
		{"deny", Ext4, constant, ""},
		{"undelete", Ext4, constant, ""},
		{"transfer", Ext4, constant, ""},
		{"create", large, limits{overhead: Size}, stamps},
		{"revert", large, limits{overhead: Size, waiting: Size}, "It rewrites the stamps. On ext4, the primary reads the changed data about ten times."},
		{"clone", Ext4, limits{data: Data, overhead: Size | Data}, "Each replica copies locally."},
		{"clone", XFS | Btrfs, limits{overhead: Size | Data}, ""},
		{"add-replica", large, stored, ""},
		{"move", large, stored, ""},
		{"scrub", large, stored, ""},
		{"remove-replica", large, removal, ""},
		{"delete", large, removal, ""},

		{"a mirror's node stops", large, limits{overhead: Volumes}, ""},
		{"the primary's node crashes", large, limits{overhead: Volumes, waiting: Volumes}, ""},
		{"a stopped mirror returns", large, limits{overhead: Size | Snapshots | Volumes, waiting: Volumes}, "The node opens all its replicas."},
		{"a crashed node returns", large, limits{overhead: Size | Snapshots | Volumes, waiting: Volumes}, crash},
		{"all nodes lose power", large, limits{overhead: Size | Snapshots | Volumes, waiting: Size | Snapshots | Volumes}, "Hosts wait for that comparison."},
		{"a mirror has lost its stamps", SmallVolume, limits{data: Data, overhead: all}, ""},
		{"a mirror has lost its checksums", SmallVolume, limits{data: Data, overhead: all}, ""},

		{"backup", SmallVolume, nominal, pieces},
		{"the next backup, after a promotion", SmallVolume, limits{overhead: Size | Data}, "It reads the changed pieces."},
		{"restore", SmallVolume, nominal, pieces},
		{"retype", SmallVolume, limits{data: Data | Snapshots, overhead: Data | Snapshots}, "New mirrors compare all data for each snapshot from before the volume was mirrored."},
		{"export", SmallVolume, limits{data: Data}, ""},
		{"import", SmallVolume, limits{data: Data}, ""},
		{"resync", SmallVolume, limits{overhead: Snapshots, waiting: Snapshots}, "This is a transfer to an asynchronous standby."},
		{"delete-backup", SmallVolume, constant, "The work in the repository is not counted."},
		{"manage", SmallVolume, constant, ""},
		{"unmanage", SmallVolume, constant, ""},

		{"set-access", Share, constant, ""},
		{"password", Share, constant, ""},
		{"shrink", Share, constant, "The share is not mirrored. The walk of its files is not counted."},
		{"create", Share, limits{overhead: Size}, ""},
		{"clone", Share, limits{data: Data, overhead: Size | Data}, ""},
		{"convert", Share, limits{data: Data, overhead: Size | Data}, ""},
		{"promote", Share, limits{data: Snapshots, overhead: Snapshots}, "The node mounts the share, and later its previous versions."},
		{"revert", Share, limits{data: Snapshots, overhead: Size | Snapshots, waiting: Size | Snapshots}, "The node mounts the previous versions again, which the test counts as waiting."},
		{"a mirror's node stops", Share, limits{data: Volumes, overhead: Volumes}, "Other nodes mount the shares that it has served."},
		{"a stopped mirror returns", Share, limits{data: Volumes, overhead: Size | Snapshots | Volumes, waiting: Volumes}, ""},
		{"the primary's node crashes", Share, limits{data: Data | Snapshots | Volumes, overhead: Snapshots | Volumes, waiting: Data | Volumes}, "The file system replays its log."},
		{"a crashed node returns", Share, limits{data: Size | Data | Volumes, overhead: all, waiting: Volumes}, ""},
		{"all nodes lose power", Share, limits{data: all, overhead: all, waiting: all}, ""},

		{name: "rebalance", note: "It consists of moves or promotions."},
		{name: "notify", note: "It calls Nova, and uses no pool."},
		{name: "move-server", note: shareServer},
		{name: "configure-server", note: shareServer},
		{name: "delete-server", note: shareServer},
	}
}
