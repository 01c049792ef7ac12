package cli

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/connector"
	"github.com/cairn-storage/cairn/rpc/attach"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Values of volume attach --format.
const (
	attachAsURL     = "url"
	attachAsQEMU    = "qemu"
	attachAsLibvirt = "libvirt"
)

// Where QEMU's manual and libvirt's qemu.conf put the certificates of an NBD client.
const (
	qemuTLSDir    = "/etc/pki/qemu"
	libvirtTLSDir = "/etc/pki/libvirt-nbd"
)

// attachFormat holds the flags that choose how volume attach prints an attachment.
type attachFormat struct {
	name, tlsDir, target string
}

func (f *attachFormat) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.name, "format", attachAsURL, "`FORMAT` of the output: url, qemu or libvirt")
	cmd.Flags().StringVar(&f.tlsDir, "tls-dir", qemuTLSDir, "`DIR` on the host with the cluster's ca-cert.pem, for --format qemu")
	cmd.Flags().StringVar(&f.target, "target", defaultDiskTarget, "`NAME` of the disk in the guest, for --format libvirt")
}

// check rejects flags that cannot work, before the volume is attached.
func (f attachFormat) check(r *runner, here bool) error {
	switch {
	case f.name != attachAsURL && f.name != attachAsQEMU && f.name != attachAsLibvirt:
		return usagef("--format %q: want url, qemu or libvirt", f.name)
	case f.name == attachAsQEMU && here:
		return usagef("--format %s: cannot be combined with --here, which prints a device path", f.name)
	case f.name != attachAsURL && r.flags.output.style != "table":
		return usagef("--format %s: cannot be combined with -o %s; use one of them", f.name, r.flags.output.style)
	case f.tlsDir != qemuTLSDir && f.name != attachAsQEMU:
		return usagef("--tls-dir: is only for --format qemu; libvirt reads %s", libvirtTLSDir)
	case f.target != defaultDiskTarget && f.name != attachAsLibvirt:
		return usagef("--target: is only for --format libvirt")
	// The output is meant for an unquoted command substitution, and QEMU splits options at commas.
	case !filepath.IsAbs(f.tlsDir) || !regexp.MustCompile(`^[\w./+@-]{1,255}$`).MatchString(f.tlsDir):
		return usagef("--tls-dir %q: want an absolute path of at most 255 letters, digits and ._-+@/", f.tlsDir)
	case !regexp.MustCompile(`^vd[a-z]{1,3}$`).MatchString(f.target):
		return usagef("--target %q: want the name of a virtio disk, such as vdc", f.target)
	}
	return nil
}

// checkProtocol rejects a format that the volume's protocol lacks, before the volume is attached.
func (f attachFormat) checkProtocol(volume *pb.Share, here bool) error {
	if f.name == attachAsURL || here || !isMultipath(volume) {
		return nil
	}
	return usagef("--format %s: QEMU cannot connect to %s, which is served over %s; on the guest's host, use --here --format libvirt, or --here --guest for a device path",
		f.name, shareRef(volume), volume.GetProtocol())
}

const defaultDiskTarget = "vdb"

// warnAboutGuestFailover warns if a volume has standbys that a guest could not reach.
func (r *runner) warnAboutGuestFailover(volume *pb.Share) {
	if len(volume.GetReplicas()) < 2 || volume.GetServiceAddress() != "" {
		return
	}
	advice := "run " + r.suggestCommand("cairn volume set-address %s auto", volume.GetName()) + " (an operator can give ADDRESS/PREFIX instead), then repeat this command"
	if volume.GetMinCopies() == 0 {
		advice = "give it a synchronous type such as " + cairn.MirroredType + ", " + advice
	}
	r.notef("%s: warning: it has no service address, so the guest connects to one node and loses the disk if that node fails; %s", shareRef(volume), advice)
}

// warnAboutUnservedAddress warns if a host gets a node's own address although the volume has a
// service address.
func (a *App) warnAboutUnservedAddress(ref string, resp *pb.AttachVolumeResponse) {
	attachment := resp.GetAttachment()
	service, err := netip.ParsePrefix(resp.GetServiceAddress())
	if err != nil || attachment.GetState() != string(cairn.RuleActive) {
		return
	}
	if host, _, err := net.SplitHostPort(attachment.GetConnection().GetData().GetTargetPortal()); err == nil && host != service.Addr().String() {
		a.notef("%s: warning: its node does not serve the service address %s, so host %s connects to %s and cannot follow a failover; "+
			"check that every node listens on all addresses (nbd.listen), then repeat this command", ref, service.Addr(), attachment.GetHost(), host)
	}
}

// vmDisk is an attachment as a disk of a virtual machine.
type vmDisk struct{ connector.Disk }

func (d vmDisk) isReadOnly() bool { return d.GetAccessMode() == string(cairn.AccessRO) }

// render returns the attachment for QEMU or libvirt, and notes what else its host needs.
func (f attachFormat) render(r *runner, a *pb.Attachment, here bool) (string, error) {
	c, err := connector.For(a)
	if err != nil {
		return "", err
	}
	d := vmDisk{connector.Disk{ConnectionData: a.GetConnection().GetData(), Attachment: a}}
	if here {
		return d.libvirtXML("block", fmt.Sprintf("  <source dev='%s'/>\n", attach.StablePath(cmp.Or(a.GetSnapshot(), a.GetVolume()))), f.target), nil
	}
	if d.Host, d.Port, err = net.SplitHostPort(d.GetTargetPortal()); err != nil {
		return "", fmt.Errorf("attachment %s: address of the server: %w", a.GetId(), err)
	}
	dir := f.tlsDir
	if f.name == attachAsLibvirt {
		dir = libvirtTLSDir
	}
	if d.GetTls() {
		r.notef("host %s needs the cluster's CA: cairn cluster ca show --pem > %s/ca-cert.pem", a.GetHost(), dir)
	}
	if f.name == attachAsQEMU {
		return d.qemuOptions(c, dir), nil
	}
	source := c.Libvirt(d.Disk)
	if source.Needs != "" {
		r.notef("host %s needs %s", a.GetHost(), source.Needs)
	}
	return d.libvirtXML("network", d.libvirtNetworkSource(source), f.target), nil
}

// qemuOptions returns the options for QEMU's command line, one on each line.
func (d vmDisk) qemuOptions(c connector.Connector, tlsDir string) string {
	// A node name has at most 31 characters. The end of a UUID is its random part.
	disk := cmp.Or(d.Attachment.GetSnapshot(), d.GetVolumeId())
	id := "cairn-" + disk[strings.LastIndex(disk, "-")+1:]
	options := c.QEMU(d.Disk, id, tlsDir)
	object, blockdev := "", options.Blockdev
	if options.Object != "" {
		object = "-object " + options.Object + "\n"
	}
	if d.isReadOnly() {
		blockdev += ",read-only=on"
	}
	device := "virtio-blk-pci,drive=" + id
	if size := d.Attachment.GetSectorSize(); size != 0 {
		device += fmt.Sprintf(",logical_block_size=%[1]d,physical_block_size=%[1]d", size)
	}
	return fmt.Sprintf("%s-blockdev %s,discard=unmap,node-name=%s\n-device %s", object, blockdev, id, device)
}

func escapeXML(text string) string {
	var out strings.Builder
	xml.Escape(&out, []byte(text))
	return out.String()
}

func (d vmDisk) libvirtNetworkSource(source connector.LibvirtSource) string {
	var out strings.Builder
	fmt.Fprintf(&out, "  <source %s>\n", source.Attributes)
	for _, child := range source.Children {
		fmt.Fprintf(&out, "    %s\n", child)
	}
	fmt.Fprintf(&out, "    <host name='%s' port='%s'/>\n  </source>\n", escapeXML(d.Host), escapeXML(d.Port))
	return out.String()
}

// libvirtXML returns the disk element of a domain. The guest pauses on an I/O error: its host was
// detached, or libvirt before 9.2 cannot make QEMU wait for an NBD server. No version passes
// keep-alive, so QEMU notices an NBD server that has lost power only if another node resets the
// connection.
func (d vmDisk) libvirtXML(kind, source, target string) string {
	var out strings.Builder
	fmt.Fprintf(&out, "<disk type='%s' device='disk'>\n", kind)
	out.WriteString("  <driver name='qemu' type='raw' cache='none' discard='unmap' error_policy='stop' rerror_policy='stop'/>\n")
	fmt.Fprintf(&out, "%s  <target dev='%s' bus='virtio'/>\n", source, escapeXML(target))
	if size := d.Attachment.GetSectorSize(); size != 0 {
		fmt.Fprintf(&out, "  <blockio logical_block_size='%[1]d' physical_block_size='%[1]d'/>\n", size)
	}
	if d.isReadOnly() {
		out.WriteString("  <readonly/>\n")
	}
	return out.String() + "</disk>"
}
