package plugin

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/cairn-storage/cairn"
)

// The file systems of volumes.
const (
	Ext4 = "ext4"
	XFS  = "xfs"
)

// Access describes how pods use a volume.
type Access struct {
	IsBlock     bool
	IsReadOnly  bool
	IsMultiNode bool
	IsSinglePod bool
	FileSystem  string // "" selects the default
	MountFlags  []string
}

// ParseAccess converts a volume capability.
func ParseAccess(c *csi.VolumeCapability) (Access, error) {
	if c.GetAccessType() == nil {
		return Access{}, fmt.Errorf("volume capability: is missing, or has no access type: %w", cairn.ErrInvalid)
	}
	a := Access{IsBlock: c.GetBlock() != nil, FileSystem: c.GetMount().GetFsType(), MountFlags: c.GetMount().GetMountFlags()}
	switch mode := c.GetAccessMode().GetMode(); mode {
	case csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER, csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER:
	case csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER:
		a.IsSinglePod = true
	case csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY:
		a.IsReadOnly = true
	case csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY:
		a.IsMultiNode, a.IsReadOnly = true, true
	case csi.VolumeCapability_AccessMode_MULTI_NODE_SINGLE_WRITER, csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER:
		a.IsMultiNode = true
	default:
		return Access{}, fmt.Errorf("access mode %s: is unknown: %w", mode, cairn.ErrInvalid)
	}
	return a, nil
}

// ReadOnlyKey is in the publish context of a volume that is attached read-only. Its capability
// need not say so.
const ReadOnlyKey = "readOnly"

// WritableKey is in the publish context of a volume that is attached ReadWriteMany. The attacher
// considers all access modes of a claim, but the kubelet passes only the first one to the node.
const WritableKey = "writable"

// IsReader reports whether nodes mount a file system read-only.
func (a Access) IsReader() bool { return a.IsReadOnly && !a.IsBlock }

// Check returns an error if a share or volume with that protocol cannot be used in this way.
func (a Access) Check(protocol cairn.Protocol) error {
	usable := slices.DeleteFunc(cairn.Protocols(cairn.FormatBlock), func(p cairn.Protocol) bool { return p.Traits().PortNames })
	isVolume, forVolumes := slices.Contains(usable, protocol), cairn.JoinProtocols(usable)
	fileSystems := map[cairn.Protocol][]string{cairn.ProtocolNFS: {"nfs", "nfs4"}, cairn.ProtocolSMB: {"cifs", "smb"}}[protocol]
	if isVolume {
		fileSystems = []string{Ext4, XFS}
	}
	switch {
	case fileSystems == nil:
		return fmt.Errorf("protocol %.40q: cannot be used by pods; use %s for a volume, and nfs or smb for a share: %w", protocol, forVolumes, cairn.ErrInvalid)
	case a.IsBlock && !isVolume:
		return fmt.Errorf("volume mode Block: is not possible over %s; use a class with protocol %s: %w", protocol, forVolumes, cairn.ErrInvalid)
	case isVolume && !a.IsBlock && a.IsMultiNode && !a.IsReadOnly:
		return fmt.Errorf("access mode ReadWriteMany: would corrupt the file system of a volume; use a class with protocol nfs or smb: %w", cairn.ErrInvalid)
	case a.FileSystem != "" && !slices.Contains(fileSystems, a.FileSystem):
		return fmt.Errorf("file system %.40q: is not supported over %s; use %s: %w", a.FileSystem, protocol, strings.Join(fileSystems, " or "), cairn.ErrInvalid)
	}
	return nil
}

// Owner holds the owner and mode of a share's root directory. A field is -1 if it is not set.
type Owner struct{ UID, GID, Mode int }

// OwnerKeys returns the parameters of a class that ParseOwner reads from a volume's context.
func OwnerKeys() []string { return []string{"uid", "gid", "mode"} }

// ParseOwner reads the OwnerKeys, and ignores other keys.
func ParseOwner(parameters map[string]string) (Owner, error) {
	o := Owner{-1, -1, -1}
	for _, field := range []struct {
		key, want  string
		base, bits int
		value      *int
	}{
		{"uid", "a number up to 2147483647", 10, 31, &o.UID},
		{"gid", "a number up to 2147483647", 10, 31, &o.GID},
		{"mode", `an octal mode such as "0775"`, 8, 12, &o.Mode},
	} {
		text, ok := parameters[field.key]
		if !ok {
			continue
		}
		n, err := strconv.ParseUint(text, field.base, field.bits)
		if err != nil {
			return Owner{}, fmt.Errorf("parameter %s: is %.40q, want %s: %w", field.key, text, field.want, cairn.ErrInvalid)
		}
		*field.value = int(n)
	}
	return o, nil
}
