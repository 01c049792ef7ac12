package wire

import (
	"bytes"
	"encoding/binary"
	"fmt"
)

// DiscoveryNQN is the well-known name of discovery controllers.
const DiscoveryNQN = "nqn.2014-08.org.nvmexpress.discovery"

// The opcodes of the admin queue.
const (
	OpGetLogPage  = 0x02
	OpIdentify    = 0x06
	OpAbort       = 0x08
	OpSetFeatures = 0x09
	OpGetFeatures = 0x0a
	OpAsyncEvent  = 0x0c
	OpKeepAlive   = 0x18
)

// The opcodes of I/O queues.
const (
	OpFlush       = 0x00
	OpWrite       = 0x01
	OpRead        = 0x02
	OpWriteZeroes = 0x08
	OpDataset     = 0x09
)

// OpFabrics is valid on all queues. The place of the namespace ID has one of the types below.
const OpFabrics = 0x7f

// The types of fabrics commands.
const (
	FabricsSetProperty = 0x00
	FabricsConnect     = 0x01
	FabricsGetProperty = 0x04
	FabricsAuthSend    = 0x05
	FabricsAuthReceive = 0x06
)

// The offsets of a controller's properties.
const (
	PropertyCapabilities = 0x00
	PropertyVersion      = 0x08
	PropertyConfig       = 0x14
	PropertyStatus       = 0x1c
)

// The data structures of Identify.
const (
	IdentifyNamespace     = 0x00
	IdentifyController    = 0x01
	IdentifyNamespaceList = 0x02
	IdentifyDescriptors   = 0x03
	IdentifyLimits        = 0x06
	// IdentifySize is the size of each.
	IdentifySize = 4096
)

// The log pages.
const (
	LogErrors            = 0x01
	LogHealth            = 0x02
	LogFirmware          = 0x03
	LogChangedNamespaces = 0x04
	LogANA               = 0x0c
	LogDiscovery         = 0x70
)

// The features.
const (
	FeatureWriteCache = 0x06
	FeatureQueues     = 0x07
	FeatureEvents     = 0x0b
	FeatureKeepAlive  = 0x0f
)

// The bits of FeatureEvents.
const (
	EventNamespace = 1 << 8
	EventANA       = 1 << 11
	EventDiscovery = 1 << 31
)

// The states of asymmetric namespace access.
const (
	ANAOptimized    = 1
	ANAInaccessible = 3
)

const (
	// FlagFUA is in dword 12 of a write, and FlagDeallocate in dword 11 of a dataset command.
	FlagFUA        = 1 << 30
	FlagDeallocate = 1 << 2
	// FlagNeedsAuth is in the result of Connect.
	FlagNeedsAuth = 1 << 17
	// DynamicController asks Connect for a new controller.
	DynamicController = 0xffff
)

// The types of data descriptor: the data follows the command, or is sent in PDUs of its own.
const (
	InCapsule   = 0x01
	ByTransport = 0x5a
)

// Command is an entry of a submission queue.
type Command [64]byte

// Opcode returns the command's operation.
func (c *Command) Opcode() byte { return c[0] }

// IsFused reports whether the command is one of an atomic pair.
func (c *Command) IsFused() bool { return c[1]&3 != 0 }

// ID returns the number that the completion repeats.
func (c *Command) ID() uint16 { return binary.LittleEndian.Uint16(c[2:]) }

// Namespace returns the ID of the command's namespace.
func (c *Command) Namespace() uint32 { return c.Dword(1) }

// FabricsType returns the type of a fabrics command.
func (c *Command) FabricsType() byte { return c[4] }

// Dword returns one of the command's 16 words.
func (c *Command) Dword(i int) uint32 { return binary.LittleEndian.Uint32(c[4*i:]) }

// Qword returns the words i and i+1.
func (c *Command) Qword(i int) uint64 { return binary.LittleEndian.Uint64(c[4*i:]) }

// SetDword sets one of the command's words.
func (c *Command) SetDword(i int, value uint32) { binary.LittleEndian.PutUint32(c[4*i:], value) }

// Data returns the type of the command's data descriptor, and the length of the data.
func (c *Command) Data() (descriptor byte, length int) { return c[39], int(c.Dword(8)) }

// SetData sets what Data returns.
func (c *Command) SetData(descriptor byte, length int) {
	c[1], c[39] = 1<<6, descriptor // The flag selects descriptors instead of page lists.
	c.SetDword(8, uint32(length))
}

// Status is the result of a command: its type, its code, and the flag DoNotRetry.
type Status uint16

// The results.
const (
	Success           Status = 0
	InvalidOpcode     Status = 0x001
	InvalidField      Status = 0x002
	InternalError     Status = 0x006
	InvalidNamespace  Status = 0x00b
	CommandSequence   Status = 0x00c
	InvalidDataLength Status = 0x00f
	WriteProtected    Status = 0x020
	LBAOutOfRange     Status = 0x080
	CapacityExceeded  Status = 0x081
	TooManyEvents     Status = 0x105
	InvalidLogPage    Status = 0x109
	ControllerBusy    Status = 0x181
	InvalidConnect    Status = 0x182
	InvalidHost       Status = 0x184
	AuthRequired      Status = 0x191
	// PathInaccessible makes a host repeat the command on another path.
	PathInaccessible Status = 0x302
	// DoNotRetry also keeps Linux 6.10 and later from reconnecting after a failed Connect.
	DoNotRetry Status = 0x4000
)

func (s Status) Error() string { return fmt.Sprintf("NVMe status %#x", uint16(s)) }

// Completion is an entry of a completion queue.
type Completion struct {
	Result          uint64
	Head, Queue, ID uint16
	Status          Status
}

// Encode returns the specific header of a CapsuleResp.
func (c Completion) Encode() (b [16]byte) {
	binary.LittleEndian.PutUint64(b[0:], c.Result)
	for i, field := range [...]uint16{c.Head, c.Queue, c.ID, uint16(c.Status) << 1} {
		binary.LittleEndian.PutUint16(b[8+2*i:], field)
	}
	return b
}

// ParseCompletion is the inverse of Encode.
func ParseCompletion(b []byte) Completion {
	le := binary.LittleEndian
	return Completion{Result: le.Uint64(b), Head: le.Uint16(b[8:]), Queue: le.Uint16(b[10:]), ID: le.Uint16(b[12:]), Status: Status(le.Uint16(b[14:]) >> 1)}
}

// ConnectSize is the size of the data of Connect.
const ConnectSize = 1024

// ConnectData names the two ends of a queue.
type ConnectData struct {
	Controller      uint16
	Subsystem, Host string
}

// Encode returns the data of Connect.
func (d ConnectData) Encode() []byte {
	b := make([]byte, ConnectSize)
	binary.LittleEndian.PutUint16(b[16:], d.Controller)
	copy(b[256:511], d.Subsystem)
	copy(b[512:767], d.Host)
	return b
}

// ParseConnectData is the inverse of Encode.
func ParseConnectData(b []byte) ConnectData {
	return ConnectData{Controller: binary.LittleEndian.Uint16(b[16:]), Subsystem: Text(b[256:512]), Host: Text(b[512:768])}
}

// Text returns a field without its padding of NUL bytes or spaces.
func Text(field []byte) string {
	field, _, _ = bytes.Cut(field, []byte{0})
	return string(bytes.TrimRight(field, " "))
}
