package cairn

import "strings"

// Format distinguishes file shares from block volumes.
type Format string

// The share formats. The CLI, the API and Cinder call a block share a volume.
const (
	FormatFiles Format = "files"
	FormatBlock Format = "block"
)

// Protocol is the network protocol through which clients access a share.
type Protocol string

// The protocols that exporters serve.
const (
	ProtocolWebDAV Protocol = "webdav"
	ProtocolNFS    Protocol = "nfs"
	ProtocolSMB    Protocol = "smb"
	ProtocolNBD    Protocol = "nbd"
	ProtocolISCSI  Protocol = "iscsi"
	ProtocolISER   Protocol = "iser"
	ProtocolFC     Protocol = "fc"
	ProtocolNVMe   Protocol = "nvme"
)

// Traits describes how a protocol behaves. Test a trait instead of comparing protocol names. Only
// the tables that select the server or client for a protocol should use the name.
type Traits struct {
	Title  string // Usual spelling of the protocol's name, for messages.
	Format Format // Format of the shares that the protocol serves.
	// Since is the command version from which the cluster accepts the protocol, or 0 for any.
	Since uint32
	// Gated is true if the protocol needs fencing by a packet filter, because its server keeps
	// running when the Cairn process stops. The filter must block clients once another node may
	// accept writes. Such a share can also have a service address (a floating IP), which moves
	// together with the fence.
	Gated bool
	// BypassesFilter is true if the server keeps running when the Cairn process stops, and neither a
	// packet filter nor a reset of its connections can block its hosts.
	BypassesFilter bool
	// Holds is true if the exporter can quiesce writes while a snapshot is taken.
	Holds bool
	// Disconnects is true if the exporter cannot quiesce writes, but can disconnect writers during
	// a snapshot.
	Disconnects bool
	// Relayed is true if every node forwards requests to the node that serves the share.
	Relayed bool
	// Squashes is true if the server maps client user IDs as the share's metadata specifies. See
	// Squash.
	Squashes bool
	// Paced is true if the server enforces the IOPS and bandwidth limits of the share type.
	Paced bool
	// Logins is true if users log in to the server instead of to a share. A user then has one name
	// and password for all shares of a project.
	Logins bool
	// Versions is true if clients see the share's snapshots as previous versions of its files.
	Versions bool
	// Initiators is true if hosts are also identified by their iSCSI initiator name.
	Initiators bool
	// PortNames is true if that name is instead a list of Fibre Channel ports, at which the attachment
	// has a LUN. Such a host cannot be paused, and only its operating system can connect it.
	PortNames bool
	// Forwarded is true if hosts reach any volume through the server of any node.
	Forwarded bool
	// Multipath is true if a host connects to several nodes, and itself uses the one that serves the
	// volume. Its initiator name is an NQN.
	Multipath bool
	// Pins is true if a host reconnects only to the address at which it has logged in. Without a
	// service address, it then pins the volume to a node.
	Pins bool
	// ReportsLosses is true if the server tells a host that unflushed writes may be lost, so that
	// the host can replay them.
	ReportsLosses bool
	// ExportsSnapshots is true if hosts can attach the snapshots of a volume.
	ExportsSnapshots bool
	// ExportsWholeDevice is true if hosts see all of a pool's device, even if the volume is smaller.
	ExportsWholeDevice bool
	// AddressCapability marks the pools whose node can serve the protocol at a service address. It
	// is "" for a Gated protocol, and for one without service addresses.
	AddressCapability Capability
}

// HasServiceAddresses reports whether a share can be served at an address that follows a failover.
func (t Traits) HasServiceAddresses() bool { return t.Gated || t.AddressCapability != "" }

// Traits returns the protocol's traits, or the zero value for an unknown protocol.
func (p Protocol) Traits() Traits {
	switch p {
	case ProtocolWebDAV:
		return Traits{Title: "WebDAV", Format: FormatFiles, Holds: true, Relayed: true}
	case ProtocolNFS:
		return Traits{Title: "NFS", Format: FormatFiles, Gated: true, Squashes: true}
	case ProtocolSMB:
		return Traits{Title: "SMB", Format: FormatFiles, Since: 5, Gated: true, Logins: true, Versions: true}
	case ProtocolNBD:
		return Traits{
			Title: "NBD", Format: FormatBlock, Holds: true, Paced: true, Forwarded: true, ReportsLosses: true, ExportsSnapshots: true,
			AddressCapability: CapNBDAddress,
		}
	case ProtocolNVMe:
		return Traits{Title: "NVMe/TCP", Format: FormatBlock, Since: 11, Holds: true, Paced: true, Initiators: true, Multipath: true}
	case ProtocolISCSI:
		return Traits{Title: "iSCSI", Format: FormatBlock, Gated: true, Disconnects: true, Initiators: true, Pins: true, ExportsWholeDevice: true}
	case ProtocolFC:
		return Traits{Title: "Fibre Channel", Format: FormatBlock, Since: 11, BypassesFilter: true, Initiators: true, PortNames: true, Pins: true, ExportsWholeDevice: true}
	case ProtocolISER:
		return Traits{Title: "iSER", Format: FormatBlock, Since: 11, BypassesFilter: true, Disconnects: true, Initiators: true, Pins: true, ExportsWholeDevice: true}
	}
	return Traits{}
}

// Protocols returns the protocols that can serve a share of the given format. The first is the
// default.
func Protocols(format Format) []Protocol {
	if format == FormatBlock {
		return []Protocol{ProtocolNBD, ProtocolISCSI, ProtocolNVMe, ProtocolISER, ProtocolFC}
	}
	return []Protocol{ProtocolWebDAV, ProtocolNFS, ProtocolSMB}
}

// JoinProtocols lists protocols as the alternatives of a message, such as "nfs, smb or nbd".
func JoinProtocols(protocols []Protocol) string {
	var text strings.Builder
	for i, p := range protocols {
		switch {
		case i == 0:
		case i == len(protocols)-1:
			text.WriteString(" or ")
		default:
			text.WriteString(", ")
		}
		text.WriteString(string(p))
	}
	return text.String()
}
