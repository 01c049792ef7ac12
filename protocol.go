package cairn

// Format tells the two kinds of share apart.
type Format string

// A block share is called a volume by the CLI, the API and Cinder.
const (
	FormatFiles Format = "files"
	FormatBlock Format = "block"
)

// Protocol is how clients reach a share.
type Protocol string

// Protocols that exporters serve.
const (
	ProtocolWebDAV Protocol = "webdav"
	ProtocolNFS    Protocol = "nfs"
	ProtocolSMB    Protocol = "smb"
	ProtocolNBD    Protocol = "nbd"
	ProtocolISCSI  Protocol = "iscsi"
)

// Traits are how protocols differ, for everybody who has to know: only who wires an exporter or a client to a protocol asks for its name.
type Traits struct {
	Format Format // of the shares that it serves
	// Gated: its server goes on when Cairn's process does not. So the gate of the node keeps clients away who may write elsewhere, and a
	// share can have a service address, which moves with the gate.
	Gated bool
	// Holds: the exporter can hold writers while a snapshot is cut.
	Holds bool
	// Disconnects: the exporter cannot hold writers, but it can disconnect them during a snapshot.
	Disconnects bool
	// Relayed: every node passes requests on to the node that serves the share.
	Relayed bool
	// Squashes: the server maps users of its clients, as metadata of the share says.
	Squashes bool
	// Paced: the server holds its clients to the limits of the share type, per second.
	Paced bool
	// Logins: users log in to the server and not to a share, so all shares of a project know them by one name and password.
	Logins bool
	// Versions: clients see the snapshots of a share as earlier versions of its files.
	Versions bool
	// Initiators: hosts are known by the name of their iSCSI initiator, too.
	Initiators bool
}

// Traits are zero for a protocol that is not known.
func (p Protocol) Traits() Traits {
	switch p {
	case ProtocolWebDAV:
		return Traits{Format: FormatFiles, Holds: true, Relayed: true}
	case ProtocolNFS:
		return Traits{Format: FormatFiles, Gated: true, Squashes: true}
	case ProtocolSMB:
		return Traits{Format: FormatFiles, Gated: true, Logins: true, Versions: true}
	case ProtocolNBD:
		return Traits{Format: FormatBlock, Holds: true, Paced: true}
	case ProtocolISCSI:
		return Traits{Format: FormatBlock, Gated: true, Disconnects: true, Initiators: true}
	}
	return Traits{}
}

// Protocols are all that a share of the format can have, the default one first.
func Protocols(format Format) []Protocol {
	if format == FormatBlock {
		return []Protocol{ProtocolNBD, ProtocolISCSI}
	}
	return []Protocol{ProtocolWebDAV, ProtocolNFS, ProtocolSMB}
}

// NeedsGate reports whether a share of that type may get another writer without the server that its clients talk to being asked.
func (t *ShareType) NeedsGate(p Protocol) bool { return p.Traits().Gated && t.Failover == FailoverAuto }

// MultiAttach reports whether volumes of that type may be attached to several hosts at once.
func (t *ShareType) MultiAttach() bool { return t.Specs["multiattach"] == "true" }
