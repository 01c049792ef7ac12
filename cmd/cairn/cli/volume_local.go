package cli

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/process"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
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
	command, err := r.newDiskCommand()
	if err != nil {
		return "", err
	}
	kind, id := cairn.KindVolume, cmp.Or(attachment.GetSnapshot(), attachment.GetVolume())
	command.Args = append([]string{string(kind), diskCommand, id, attachment.GetId()}, command.Args...)
	if attachment.GetSnapshot() != "" {
		kind, command.Args = cairn.KindSnapshot, append(command.Args, "--snapshot")
	}
	device, err = attach.ConnectDisk(ctx, attachment, command, r.flags.disk)
	switch {
	case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		return "", &messageError{fmt.Sprintf("%s is attached, but this machine cannot reach it at %s within %s; check the firewalls in between",
			kind, attachment.GetConnection().GetData().GetTargetPortal(), r.flags.timeout), cairn.ErrTimeout}
	case errors.Is(err, attach.ErrRelay):
		cause := strings.TrimPrefix(err.Error(), attach.ErrRelay.Error()+": ")
		return "", preconditionf("%s is attached, but not available as a disk of this machine: %s", kind, strings.TrimPrefix(cause, "cairn: "))
	case err == nil && r.flags.disk.IsPermanent:
		r.explainPermanence(command.Config)
		return attach.StablePath(id), nil
	}
	return device, err
}

// newDiskCommand returns the flags and the environment with which the process of a disk reaches the
// cluster as this command does.
func (r *runner) newDiskCommand() (command attach.Command, err error) {
	if command.Config, err = r.clientConfigPath(r.flags); err == nil {
		command.Config, err = filepath.Abs(command.Config)
	}
	cacheDir, dirErr := filepath.Abs(r.cacheDir(command.Config))
	command.Args = []string{"--config", command.Config, "--cache-dir", cacheDir}
	if addresses := r.Getenv("CAIRN_ADDR"); addresses != "" {
		command.Env = []string{"CAIRN_ADDR=" + addresses}
	}
	return command, errors.Join(err, dirErr)
}

func addDiskFlags(cmd *cobra.Command, options *attach.Options) {
	cmd.Flags().BoolVar(&options.IsPermanent, "permanent", false, "with --here: connect it again at each boot, and print its stable path")
	cmd.Flags().BoolVar(&options.IsForGuest, "guest", false, "with --here: do not activate the LVM volumes and RAID arrays on it")
}

// setDiskOptions checks the flags of addDiskFlags before anything is attached.
func (r *runner) setDiskOptions(options attach.Options, isHere, isIncoming bool) error {
	r.flags.disk = options
	r.flags.disk.IsForGuest = options.IsForGuest || isIncoming
	switch {
	case options != attach.Options{} && !isHere:
		return usagef("--permanent and --guest apply to a disk of this machine; add --here")
	case !options.IsPermanent:
		return nil
	case isIncoming:
		return usagef("--permanent: cannot be combined with --incoming, because a boot would take the volume from its host")
	}
	command, err := r.newDiskCommand()
	if err == nil {
		err = command.CheckPermanent()
	}
	if err != nil {
		return fmt.Errorf("--permanent: %w", err)
	}
	return nil
}

func (r *runner) explainPermanence(configPath string) {
	if !r.flags.disk.IsForGuest {
		r.notef("in /etc/fstab, use the options _netdev,nofail,x-systemd.device-timeout=0, or a boot without the cluster fails")
	}
	if block, _ := pem.Decode(r.config.Certificate); block != nil {
		if certificate, err := x509.ParseCertificate(block.Bytes); err == nil { // The client has used it.
			r.notef("each boot needs %s; replace that file before its certificate expires on %s", configPath, certificate.NotAfter.Format(time.DateOnly))
		}
	}
}

// serveDisk runs as the systemd unit of a disk.
func (r *runner) serveDisk(ctx context.Context, relay *attach.Relay, isForGuest bool) error {
	service := &attach.Service{
		Relay: relay, IsForGuest: isForGuest, Notify: node.SupervisorFromEnv(r.Getenv).Notify,
		Log: func(line string) { r.notef("%s", line) },
	}
	err := service.Run(ctx)
	if !errors.Is(err, attach.ErrDetached) {
		return err
	}
	if relay.IsSnapshot {
		return &messageError{fmt.Sprintf("snapshot %s: %v", relay.Volume, err), cairn.ErrNotFound}
	}
	return &messageError{fmt.Sprintf("volume %s: %v; it was detached, or another host has taken it over; see: cairn volume attachments %s",
		relay.Volume, err, relay.Volume), cairn.ErrNotFound}
}

func (a *App) newVolumeDiskCmd() *cobra.Command {
	var leaveCgroups, isSnapshot, isService, isForGuest, isStop bool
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
			if !isService {
				return relay.Serve(context.WithoutCancel(ctx))
			}
			if flusherErr != nil {
				r.notef("warning: %v", flusherErr)
			}
			return r.serveDisk(context.WithoutCancel(ctx), relay, isForGuest)
		},
	})
	serve := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if isStop { // A shutdown must not depend on the client configuration.
			return attach.Stop(cmd.Context(), args[0], a.Getenv("MAINPID") != "")
		}
		return serve(cmd, args)
	}
	cmd.Flags().BoolVar(&isService, attach.FlagService, false, "run as the systemd unit of the disk")
	cmd.Flags().BoolVar(&isForGuest, attach.FlagGuest, false, "the disk belongs to a guest")
	cmd.Flags().BoolVar(&isStop, attach.FlagStop, false, "release the disk if the machine is shutting down")
	cmd.Flags().BoolVar(&leaveCgroups, "leave-cgroups", false, "leave the control groups of the container that started this process")
	cmd.Flags().StringVar(&cacheDir, "cache-dir", "", "`DIRECTORY` that stores the addresses of the cluster's nodes")
	cmd.Flags().BoolVar(&isSnapshot, "snapshot", false, "VOLUME is the ID of a snapshot")
	cmd.Hidden = true
	return cmd
}
