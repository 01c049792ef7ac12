package cli

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/url"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/connector"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func isMultipath(volume *pb.Share) bool {
	return cairn.Protocol(volume.GetProtocol()).Traits().Multipath
}

// resolveHostNQN returns this machine's NQN, or an error if host is another machine.
func (a *App) resolveHostNQN(volume *pb.Share, host string) (string, error) {
	if own, err := a.Hostname(); err != nil || own != host {
		return "", usagef("%s: is served over %s; name the initiator of host %s with --initiator: it is in /etc/nvme/hostnqn there", shareRef(volume), volume.GetProtocol(), host)
	}
	nqn, err := kernelhost.HostNQN("/")
	if err != nil {
		return "", fmt.Errorf("%s: is served over %s, and needs the name of this machine's initiator: %w", shareRef(volume), volume.GetProtocol(), err)
	}
	return nqn, nil
}

// prepareLocalDisk completes the request for a disk of this machine. It rejects a kernel that
// cannot connect the volume, and removes the disk of an earlier attachment.
func (r *runner) prepareLocalDisk(ctx context.Context, volume *pb.Share, in *pb.AttachVolumeRequest) error {
	if in.ReplaysWrites = true; !isMultipath(volume) {
		return nil
	}
	if err := kernelhost.Load(ctx); err != nil {
		return fmt.Errorf("%s: %w", shareRef(volume), err)
	}
	listed, err := r.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: volume.GetId(), Project: volume.GetProject()})
	if err != nil {
		return err
	}
	var own *pb.Attachment
	for _, a := range listed.GetAttachments() {
		if a.GetHost() == in.GetHost() && !cairn.RuleState(a.GetState()).Denied() {
			own = a
		}
	}
	in.Paths, in.Address = kernelhost.FollowedPaths, cmp.Or(in.GetAddress(), own.GetAddress())
	if in.Initiator, err = r.resolveInitiator(volume, in.GetHost(), in.GetInitiator()); err != nil {
		return err
	}
	if in.GetAddress() == "" {
		if in.Address, err = r.addressWithoutKeys(ctx, volume); err != nil {
			return err
		}
	}
	if r.flags.change.dryRun {
		return nil
	}
	return kernelhost.NewDisk(cairn.ShareID(volume.GetId())).RemoveStale(ctx, own.GetId())
}

// addressWithoutKeys returns the address from which this machine reaches a volume, or "" if its
// kernel can authenticate.
func (r *runner) addressWithoutKeys(ctx context.Context, volume *pb.Share) (string, error) {
	canAuthenticate, err := kernelhost.CanAuthenticate()
	if err != nil || canAuthenticate {
		return "", err
	}
	var servers []string
	for _, location := range volume.GetLocations() { // They may be in another network than the API.
		if at, err := url.Parse(location.GetUrl()); err == nil {
			servers = append(servers, at.Host)
		}
	}
	for _, server := range append(servers, r.config.Addresses...) {
		var conn net.Conn
		if conn, err = new(net.Dialer).DialContext(ctx, "udp", server); err == nil { // This sends no packet.
			return conn.LocalAddr().(*net.UDPAddr).IP.String(), conn.Close()
		}
	}
	return "", preconditionf("%s: this machine's kernel cannot authenticate, and its address is unknown (%v); pass --address", shareRef(volume), err)
}

// connectionText returns what a host needs to connect: the commands of its protocol, or else the
// URL. It returns "" if the volume is not exported yet.
func connectionText(a *pb.Attachment) (string, error) {
	// The URL of a protocol that this program does not know is still useful.
	if c, err := connector.For(a); err == nil && c.Commands != nil {
		return c.Commands(a.GetConnection().GetData(), shellQuote)
	}
	return attachmentURL(a), nil
}
