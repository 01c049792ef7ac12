package cli

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/disk"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/drivers/tool"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// diskCommand is the process that answers the kernel's requests for a volume, as long as that is a disk of this machine.
	diskCommand = "disk"
	// diskPatience bounds one attempt to reach a volume, and growthInterval says how often one is looked at for a new size.
	diskPatience   = 10 * time.Second
	growthInterval = 30 * time.Second
)

// diskHost makes sure that this machine can have disks, before anything is asked of the cluster.
func diskHost(named string) error {
	switch {
	case named != "":
		return usagef("--here attaches to this machine, and --host to another one; use only one of them")
	case os.Geteuid() != 0:
		return refusef("--here: only root can connect disks of this machine; run the command with sudo")
	}
	return nil
}

// attachHere makes an attached volume a disk of this machine and returns the device. Repeated, it returns the same one.
func (r *request) attachHere(ctx context.Context, attachment *pb.Attachment) (device string, err error) {
	if r.flags.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.flags.timeout)
		defer cancel()
	}
	connection := attachment.GetConnection()
	if at := connection.GetData(); connection.GetDriverVolumeType() == string(cairn.ProtocolISCSI) {
		return disk.Login{Portal: at.GetTargetPortal(), Target: at.GetTargetIqn(), LUN: int(at.GetTargetLun()), CHAP: cairn.CHAP{
			User: at.GetAuthUsername(), Password: at.GetAuthPassword(), TargetUser: at.GetTargetAuthUsername(), TargetPassword: at.GetTargetAuthPassword(),
		}}.Connect(ctx)
	}
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	path, err := r.clientConfigPath(r.flags)
	if err == nil {
		path, err = filepath.Abs(path)
	}
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(disk.Dir, 0o755); err != nil {
		return "", fmt.Errorf("disk of this machine: %w", err)
	}
	log, err := os.OpenFile(filepath.Join(disk.Dir, "volume-"+attachment.GetVolume()+".log"), os.O_CREATE|os.O_TRUNC|os.O_APPEND|os.O_RDWR, 0o600)
	if err != nil {
		return "", fmt.Errorf("disk of this machine: %w", err)
	}
	defer log.Close()
	device, err = tool.Leave(ctx, self, []string{string(cairn.KindVolume), diskCommand, attachment.GetVolume(), attachment.GetId(), "--config", path}, log)
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return "", &sentenceError{fmt.Sprintf("volume is attached, but this machine cannot reach it at %s within %s; check the firewalls in between",
			connection.GetData().GetTargetPortal(), r.flags.timeout), cairn.ErrTimeout}
	}
	if err != nil && ctx.Err() == nil {
		err = refusef("volume is attached, but not available as a disk of this machine: %s", strings.TrimPrefix(err.Error(), "cairn: "))
	}
	return device, err
}

// detachHere takes the device of a volume away, if this machine has one.
func detachHere(ctx context.Context, volume string) error {
	if device, err := disk.Find(volume); err != nil || device != "" {
		if err == nil {
			err = disk.Settle(device)
		}
		if err != nil {
			return err
		}
		driver, err := disk.OpenDriver(ctx)
		if err != nil {
			return err
		}
		return errors.Join(driver.Disconnect(device), driver.Close())
	}
	for _, target := range iscsi.TargetsOf(cairn.ShareID(volume)) {
		device, err := disk.Session(target, iscsi.LUN)
		if err == nil && device != "" {
			err = disk.Settle(device)
		}
		if err == nil && device != "" {
			err = disk.Logout(ctx, target)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// volumeDisk is not for people.
func (a *App) volumeDisk() *cobra.Command {
	cmd := a.command(spec{
		use: diskCommand, args: []arg{{name: "VOLUME"}, {name: "ATTACHMENT"}}, short: "Answer the kernel's requests for a volume", takes: endless,
		run: func(ctx context.Context, r *request, args []string) error {
			// It ends when the device is taken away. At a shutdown that is after its file systems are unmounted, and signals come before.
			signal.Ignore(os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
			ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
			defer cancel()
			finder, err := r.find(args[0], args[1])
			if err != nil {
				return err
			}
			return disk.Serve(ctx, disk.Host{
				Volume: args[0], Open: finder.open,
				Ready: func(device string) error {
					_, err := fmt.Fprintln(r.Stdout, device)
					return errors.Join(err, os.Stdout.Close())
				},
				Attached: func(relay *disk.Relay) { go finder.watch(ctx, relay) },
			})
		},
	})
	cmd.Hidden = true
	return cmd
}

// finder knows where a volume is served that is attached to this machine.
type finder struct {
	cluster            atomic.Pointer[request]
	volume, attachment string
	ca                 *x509.CertPool
	url                string       // the last one that was good
	size               atomic.Int64 // that the server has said
}

func (r *request) find(volume, attachment string) (*finder, error) {
	f := &finder{volume: volume, attachment: attachment}
	return f, f.use(r)
}

func (f *finder) use(r *request) error {
	ca := x509.NewCertPool()
	if !ca.AppendCertsFromPEM(r.config.CA) {
		return usagef("client configuration: has no certificate of the cluster")
	}
	f.ca = ca
	f.cluster.Store(r)
	return nil
}

// reload reads the client's configuration again, since the CA may have been replaced. As long as the file is no good, what was read before holds.
func (f *finder) reload() {
	old := f.cluster.Load()
	config, err := old.clientConfig(old.flags)
	if err != nil || bytes.Equal(config.TOML(), old.config.TOML()) {
		return
	}
	if next, err := old.connect(old.flags); err == nil && f.use(next) == nil {
		_ = old.close() // nobody waits for what it was asked
	}
}

// open connects to the volume where it was, or else where the cluster says that it is, until it succeeds or the volume is not this machine's
// any more.
func (f *finder) open(ctx context.Context) (*client.Client, error) {
	const shortest, longest = 100 * time.Millisecond, 5 * time.Second
	for pause := shortest; ; pause = min(2*pause, longest) {
		if f.url != "" {
			if server, err := client.Dial(ctx, f.url, f.ca, diskPatience); err == nil {
				server = f.preferDirect(ctx, server)
				f.size.Store(server.Size)
				return server, nil
			}
		}
		f.reload()
		if err := f.locate(ctx); errors.Is(err, cairn.ErrNotFound) {
			return nil, err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// preferDirect replaces a forwarded connection with one to the volume's node, if it can.
func (f *finder) preferDirect(ctx context.Context, server *client.Client) *client.Client {
	if !server.State.IsForwarded {
		return server
	}
	forwarder := f.url
	if f.locate(ctx) == nil {
		if direct, err := client.Dial(ctx, f.url, f.ca, diskPatience); err == nil {
			_ = server.Close() // it has had no requests
			return direct
		}
	}
	f.url = forwarder
	return server
}

// locate asks the cluster. Only cairn.ErrNotFound is an answer.
func (f *finder) locate(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, diskPatience)
	defer cancel()
	answer, err := f.cluster.Load().ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: f.volume})
	if err != nil {
		return err
	}
	at := slices.IndexFunc(answer.GetAttachments(), func(a *pb.Attachment) bool { return a.GetId() == f.attachment })
	if at < 0 || cairn.RuleState(answer.GetAttachments()[at].GetState()).Denied() {
		return fmt.Errorf("volume %s: is no longer attached to this machine: %w", f.volume, cairn.ErrNotFound)
	}
	f.url = attachmentURL(answer.GetAttachments()[at])
	return nil
}

// watch has the relay connect anew when the volume has grown, since a server says its size only then.
func (f *finder) watch(ctx context.Context, relay *disk.Relay) {
	for {
		select {
		case <-time.After(growthInterval):
		case <-ctx.Done():
			return
		}
		asked, cancel := context.WithTimeout(ctx, diskPatience)
		found, err := f.cluster.Load().GetShare(asked, &pb.GetShareRequest{Share: f.volume})
		cancel()
		if err == nil && found.GetShare().GetSize() > f.size.Load() {
			relay.Reconnect()
		}
	}
}
