package iscsi

import (
	"context"

	"github.com/cairn-storage/cairn"
)

// TargetConfig describes an iSCSI target and the disk that it exports.
type TargetConfig struct {
	Target
	Disk Disk
	Root string // path of the backing file or block device
	Size int64  // size that hosts see, in bytes; Root may be larger
	// SectorSize is the logical block size that hosts see, in bytes. 0 leaves it to the server.
	SectorSize int64
	// DeviceSectorSize is the logical block size of Root if it is a block device, and 0 for a file.
	// For a Device, it is that of the disk below. The Device itself accepts any SectorSize.
	DeviceSectorSize int64
	// FileID identifies the inode or device at Root. It changes when a revert replaces the disk.
	FileID string
	// Replica is the replica that has the disk.
	Replica cairn.ReplicaID
	// Epoch is the epoch of the replica's role. All sessions are closed when it changes.
	Epoch uint64
	// IsMirrored is set if Root is a Device, and CanZero if that can zero a range.
	IsMirrored, CanZero bool
	// Registrations has the stored SCSI persistent reservations, for a Restorer.
	Registrations []cairn.Registration
}

// Server is an iSCSI target implementation, such as LIO or tgtd. Calls for one volume are
// serialized. Calls for different volumes may be concurrent.
type Server interface {
	// Open creates or updates a target so that it admits exactly the configured hosts. The caller
	// guarantees that an existing target of that name has the same disk, size and epoch. When Open
	// returns, the sessions of removed hosts are closed. The other hosts keep their access.
	Open(ctx context.Context, cfg TargetConfig) error
	// Shut removes a target and waits for its in-flight requests. It succeeds if the target does
	// not exist.
	Shut(ctx context.Context, name string) error
}

// Pauser is an optional interface of a Server that can stop a target's I/O without losing its SCSI
// persistent reservations. The server keeps the target's disk until the Shut method is called. Its
// Open method must also resume a paused target, and accept a larger size for an open target.
type Pauser interface {
	// Pause closes the target's sessions and rejects logins until the next Open. It returns when no
	// request is in progress. It succeeds for a target that is not open.
	Pause(ctx context.Context, name string) error
}
