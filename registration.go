package cairn

// Registration is a host's registration for SCSI persistent reservations.
type Registration struct {
	// Initiator is the host's name as the target spells it.
	Initiator string
	// ISID identifies an iSCSI session of the initiator. It is "" on other fabrics.
	ISID string
	Key  uint64
	// HeldType is the SCSI type of the reservation that this registration holds, or 0.
	HeldType int64
}

// MaxRegistrations is the number of registrations that the cluster stores for a volume.
const MaxRegistrations = 128
