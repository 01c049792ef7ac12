// Package connector describes how hosts reach a volume over each block protocol: as a device of the
// kernel, as a disk of QEMU or libvirt, and with qemu-img.
package connector

import (
	"context"
	"crypto/x509"
	"encoding/xml"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Connector is the host's side of one block protocol.
type Connector struct {
	Protocol cairn.Protocol
	// IsRelayed is true if a relay process of package attach serves the host's device. Otherwise
	// Initiator is set.
	IsRelayed bool
	Initiator Initiator
	// Commands returns the lines with which a host's shell connects. It is nil if a URL suffices.
	Commands func(to *pb.ConnectionData, quote func(string) string) (string, error)
	// QEMU returns the options of a disk. It names its objects after id. QEMU and Libvirt are nil
	// for a protocol with Traits.Multipath, whose guests need a device of the kernel.
	QEMU func(d Disk, id, tlsDir string) QEMUOptions
	// Libvirt returns the source element of a disk.
	Libvirt func(d Disk) LibvirtSource
	// WithTarget calls use while qemu-img can open the volume. ca verifies the volume's server.
	WithTarget func(ctx context.Context, a *pb.Attachment, ca *x509.CertPool, use func(Target) error) error
	// WithWriter calls use while this process can write to the volume, without a device. It is nil
	// unless Cairn has its own client for the protocol.
	WithWriter func(ctx context.Context, a *pb.Attachment, ca *x509.CertPool, use func(WriteFunc) error) error
}

// WriteFunc writes complete sectors to a volume, and returns once they are durable.
type WriteFunc func(data []byte, offset int64) error

// All returns the connectors of all block protocols, except those with Traits.PortNames.
func All() []Connector {
	return []Connector{
		{Protocol: cairn.ProtocolNVMe, Initiator: kernelNVMe{}, Commands: nvmeCommands, WithTarget: withNVMeTarget, WithWriter: withNVMeWriter},
		{Protocol: cairn.ProtocolNBD, IsRelayed: true, QEMU: nbdForQEMU, Libvirt: nbdForLibvirt, WithTarget: withNBDTarget, WithWriter: withNBDWriter},
		{Protocol: cairn.ProtocolISCSI, Initiator: openISCSI{"", iscsi.TargetsOf}, QEMU: iscsiForQEMU, Libvirt: iscsiForLibvirt, WithTarget: withISCSITarget},
		// QEMU uses TCP, which every portal of iSER accepts too.
		{Protocol: cairn.ProtocolISER, Initiator: openISCSI{"iser", iscsi.ISER{}.TargetsOf}, QEMU: iscsiForQEMU, Libvirt: iscsiForLibvirt, WithTarget: withISCSITarget},
	}
}

// For returns the connector of an attachment's protocol.
func For(a *pb.Attachment) (Connector, error) {
	if a.GetConnection() == nil {
		return Connector{}, fmt.Errorf("attachment %s: is not served yet; try again when it is active: %w", a.GetId(), cairn.ErrPrecondition)
	}
	if len(a.GetConnection().GetData().GetTargetWwn()) > 0 {
		return Connector{}, fmt.Errorf("attachment %s: is served over Fibre Channel; scan for its LUN on the host: %w", a.GetId(), cairn.ErrNotSupported)
	}
	protocol := cairn.Protocol(a.GetConnection().GetDriverVolumeType())
	for _, c := range All() {
		if c.Protocol == protocol {
			return c, nil
		}
	}
	return Connector{}, fmt.Errorf("attachment %s: protocol %.40q: is unknown to this program; upgrade it: %w", a.GetId(), protocol, cairn.ErrNotSupported)
}

// Initiator connects volumes as block devices through a client in the kernel.
type Initiator interface {
	// Connect returns the device of a connection, and creates the device if necessary.
	Connect(ctx context.Context, to *pb.ConnectionData) (device string, err error)
	// Find returns the device of a volume, or "" if this machine has none.
	Find(volume cairn.ShareID) (device string, err error)
	// Disconnect flushes and removes the devices of a volume, if this machine has any.
	Disconnect(ctx context.Context, volume cairn.ShareID) error
	// Abort is like Disconnect, but removes devices that are in use, and fails their requests.
	Abort(ctx context.Context, volume cairn.ShareID) error
}

// Disk is an attachment as a disk of a virtual machine.
type Disk struct {
	*pb.ConnectionData
	Attachment *pb.Attachment
	Host, Port string // of the preferred server
}

// QEMUOptions holds the values of QEMU's options -object, which may be empty, and -blockdev.
type QEMUOptions struct{ Object, Blockdev string }

// LibvirtSource holds the XML of a disk's source element, without the host.
type LibvirtSource struct {
	Attributes string
	Children   []string
	// Needs names what an administrator must prepare on the host, or is empty.
	Needs string
}

// Target describes a volume to qemu-img.
type Target struct {
	Options string // value for --image-opts
	Object  string // value for --object; may be empty
	Secret  string // text to redact from errors
	// WriteTail writes a last, partial sector. It is nil if the protocol has only complete ones.
	WriteTail func(ctx context.Context, tail []byte, offset int64) error
}

func escapeXML(value string) string {
	var text strings.Builder
	xml.Escape(&text, []byte(value))
	return text.String()
}
