package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/process"
	"github.com/cairn-storage/cairn/rpc/attach"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// diskCommand is the hidden subcommand that relays the kernel's NBD requests for an attached volume
// to the cluster.
const diskCommand = "disk"

// attachTarget holds the flags that choose the host of an attachment.
type attachTarget struct {
	host   string
	isHere bool
}

func (t *attachTarget) addFlags(cmd *cobra.Command, hereUsage string) {
	cmd.Flags().StringVar(&t.host, "host", "", "`NAME` of the host (default: this machine's)")
	cmd.Flags().BoolVar(&t.isHere, "here", false, hereUsage)
}

// resolve returns the name of the host.
func (t *attachTarget) resolve(a *App) (string, error) {
	switch {
	case t.isHere && t.host != "":
		return "", usagef("--here attaches to this machine, and --host to another one; use only one of them")
	case t.isHere && os.Geteuid() != 0:
		return "", preconditionf("--here: only root can connect disks of this machine; run the command with sudo")
	}
	return a.resolveHost(t.host)
}

// connectLocalDevice connects an attachment as a block device on this machine and returns the
// device's path.
func (r *runner) connectLocalDevice(ctx context.Context, attachment *pb.Attachment) (device string, err error) {
	if r.flags.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.flags.timeout)
		defer cancel()
	}
	path, err := r.clientConfigPath(r.flags)
	if err == nil {
		path, err = filepath.Abs(path)
	}
	if err != nil {
		return "", err
	}
	kind := cairn.KindVolume
	args := []string{string(kind), diskCommand, cmp.Or(attachment.GetSnapshot(), attachment.GetVolume()), attachment.GetId(), "--config", path}
	if attachment.GetSnapshot() != "" {
		kind, args = cairn.KindSnapshot, append(args, "--snapshot")
	}
	device, err = attach.ConnectDisk(ctx, attachment, args, r.flags.disk)
	switch {
	case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		return "", &messageError{fmt.Sprintf("%s is attached, but this machine cannot reach it at %s within %s; check the firewalls in between",
			kind, attachment.GetConnection().GetData().GetTargetPortal(), r.flags.timeout), cairn.ErrTimeout}
	case errors.Is(err, attach.ErrRelay):
		cause := strings.TrimPrefix(err.Error(), attach.ErrRelay.Error()+": ")
		return "", preconditionf("%s is attached, but not available as a disk of this machine: %s", kind, strings.TrimPrefix(cause, "cairn: "))
	}
	return device, err
}

func (a *App) newVolumeDiskCmd() *cobra.Command {
	var leaveCgroups, isSnapshot bool
	var cacheDir string
	cmd := a.newCommand(commandSpec{
		use: diskCommand, args: []arg{{name: "VOLUME"}, {name: "ATTACHMENT"}}, short: "Relay the kernel's NBD requests for a volume", features: noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			// Ignore signals and keep serving the device: at system shutdown, signals arrive before
			// its file systems are unmounted.
			signal.Ignore(os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
			if leaveCgroups {
				if err := process.LeaveCgroups(); err != nil {
					return err
				}
			}
			flusherErr := process.SetIOFlusher()
			relay := &attach.Relay{
				Volume: args[0], Attachment: args[1], IsSnapshot: isSnapshot,
				Config: func() (client.Config, error) {
					cfg, err := r.loadClientConfig(r.flags)
					// The relay outlives the shell whose CAIRN_ADDR it inherits.
					cfg.FixedAddresses, cfg.CacheDir = false, cmp.Or(cacheDir, cfg.CacheDir)
					return cfg, err
				},
				Ready: func(device string) error {
					if flusherErr != nil { // Earlier output would be reported as the cause of a failed start.
						fmt.Fprintln(r.Stderr, "warning:", flusherErr)
					}
					_, err := fmt.Fprintln(r.Stdout, device)
					return errors.Join(err, os.Stdout.Close())
				},
			}
			return relay.Serve(context.WithoutCancel(ctx))
		},
	})
	cmd.Flags().BoolVar(&leaveCgroups, "leave-cgroups", false, "leave the control groups of the container that started this process")
	cmd.Flags().StringVar(&cacheDir, "cache-dir", "", "`DIRECTORY` that stores the addresses of the cluster's nodes")
	cmd.Flags().BoolVar(&isSnapshot, "snapshot", false, "VOLUME is the ID of a snapshot")
	cmd.Hidden = true
	return cmd
}
