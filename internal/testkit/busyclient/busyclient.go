// Package busyclient keeps qemu-io, smbclient and libnfs busy on mirrored types, and measures their pauses.
// The programs are unmodified, so they notice a failover only if the cluster makes them.
package busyclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// CheckMachine returns an error if a client or the SMB server is not installed.
func CheckMachine() error {
	for _, name := range []string{"qemu-io", "smbclient", "smbd", "nfs-cat"} {
		if _, err := tool.Find(name); err != nil {
			return fmt.Errorf("needs the packages qemu-utils, smbclient, samba and libnfs-utils: %w", err)
		}
	}
	return nil
}

// Config describes a Set.
type Config struct {
	// Cluster must serve NBD, SMB and NFS on all addresses.
	Cluster *local.Cluster
	// FirstAddress and the next two become the service addresses.
	FirstAddress netip.Prefix
	Dir          string        // for the clients' files
	Interval     time.Duration // between two operations of a client
	// VolumeType and ShareType replace the mirrored types.
	VolumeType, ShareType string
	// Files is how many files smbclient writes in turn, and Stop verifies. Zero means one.
	Files int
}

// Set has one client for each protocol.
type Set struct {
	Clients []*Client

	config     Config
	disk       *Disk
	uploads    *smbWriter
	stop, kill context.CancelFunc
	running    errgroup.Group
}

// Start creates a volume and two shares, and runs their clients until Stop is called or ctx is done.
func Start(ctx context.Context, config Config) (*Set, error) {
	ctx, kill := context.WithCancel(ctx)
	until, stop := context.WithCancel(ctx)
	s, address := &Set{config: config, stop: stop, kill: kill}, config.FirstAddress
	shareType := cmp.Or(config.ShareType, cairn.MirroredShareType)
	for _, kind := range []struct {
		name, noun, shareType string
		protocol              cairn.Protocol
		size                  int64
		connect               func(context.Context, *cairnv1.Share, netip.Addr) (step, error)
	}{
		{"qemu-io", "volume", cmp.Or(config.VolumeType, cairn.MirroredType), cairn.ProtocolNBD, volumeSize, s.connectNBD},
		{"smbclient", "share", shareType, cairn.ProtocolSMB, cairn.MinVolumeShareSize, s.connectSMB},
		{"libnfs", "share", shareType, cairn.ProtocolNFS, cairn.MinVolumeShareSize, s.connectNFS},
	} {
		var share cairnv1.Share
		var do step
		err := s.runCLI(ctx, &share, kind.noun, "create", kind.name, "--type", kind.shareType, "--proto", string(kind.protocol),
			"--size", fmt.Sprint(kind.size>>20, "MiB"), "--service-address", address.String())
		if err == nil {
			do, err = kind.connect(ctx, &share, address.Addr())
		}
		if err != nil {
			kill()
			return nil, fmt.Errorf("%s: %w", kind.name, err)
		}
		c := &Client{Name: kind.name, Share: share.GetId()}
		s.running.Go(func() error { return c.run(ctx, until, do, config.Interval) })
		s.Clients, address = append(s.Clients, c), netip.PrefixFrom(address.Addr().Next(), address.Bits())
	}
	return s, nil
}

func (s *Set) runCLI(ctx context.Context, response proto.Message, args ...string) error {
	out, err := s.config.Cluster.Run(ctx, append(args, "-o", "json")...)
	if err != nil {
		return err
	}
	return protojson.Unmarshal(out, response)
}

func (s *Set) connectNBD(ctx context.Context, volume *cairnv1.Share, _ netip.Addr) (step, error) {
	var attachment cairnv1.Attachment
	ca, err := s.config.Cluster.CA()
	if err = errors.Join(err, s.runCLI(ctx, &attachment, "volume", "attach", volume.GetId(), "--host", "guest")); err != nil {
		return nil, err
	}
	s.disk, err = OpenNBD(ctx, attachment.GetConnection().GetData(), ca, s.config.Dir)
	return s.disk.WriteBlock, err
}

func (s *Set) connectSMB(ctx context.Context, share *cairnv1.Share, address netip.Addr) (step, error) {
	var allowed cairnv1.AllowAccessResponse
	if err := s.runCLI(ctx, &allowed, "access", "allow", share.GetId(), "user", "uploader", "rw"); err != nil {
		return nil, err
	}
	s.uploads = newSMBWriter(address.String(), share.GetName(), allowed.GetPassword(), s.config.Dir, max(1, s.config.Files))
	return s.uploads.upload, nil
}

func (s *Set) connectNFS(ctx context.Context, share *cairnv1.Share, _ netip.Addr) (step, error) {
	if _, err := s.config.Cluster.Run(ctx, "access", "allow", share.GetId(), "ip", "0.0.0.0/0", "rw"); err != nil {
		return nil, err
	}
	return newNFSReader(ctx, share.GetLocations()[0].GetUrl())
}

// AwaitSteadyUse waits until each client has worked for a second. That empties its buffers, and lets the
// nodes exchange its connection.
func (s *Set) AwaitSteadyUse(ctx context.Context) error {
	var all errgroup.Group
	for _, c := range s.Clients {
		all.Go(func() error { return c.AwaitProgress(ctx, 3+int(time.Second/s.config.Interval)) })
	}
	return all.Wait()
}

// Measure returns the pause of each client during an event.
func (s *Set) Measure(ctx context.Context, event func()) (pauses []Pause, _ error) {
	if err := s.AwaitSteadyUse(ctx); err != nil {
		return nil, err
	}
	for _, c := range s.Clients {
		c.TakePause()
	}
	event()
	err := s.AwaitSteadyUse(ctx)
	for _, c := range s.Clients {
		pauses = append(pauses, c.TakePause())
	}
	return pauses, err
}

// Stop lets each client finish its operation, and verifies what QEMU and smbclient have written.
func (s *Set) Stop(ctx context.Context) error {
	defer s.kill()
	defer context.AfterFunc(ctx, s.kill)()
	s.stop()
	if err := s.running.Wait(); err != nil {
		return err
	}
	written, _ := s.Clients[0].progress()
	uploaded, _ := s.Clients[1].progress()
	return errors.Join(s.disk.VerifyBlocks(written), s.uploads.verify(ctx, uploaded))
}
