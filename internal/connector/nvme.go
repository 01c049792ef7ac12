package connector

import (
	"context"
	"fmt"
	"net"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// kernelNVMe is the kernel's NVMe/TCP initiator.
type kernelNVMe struct{}

// NVMeLogin returns the name and the keys of a connection's host.
func NVMeLogin(to *pb.ConnectionData) kernelhost.Login {
	return kernelhost.Login{Subsystem: to.GetTargetNqn(), Host: to.GetHostNqn(), HostKey: to.GetDhchapSecret(), ControllerKey: to.GetDhchapCtrlSecret()}
}

func (kernelNVMe) Connect(ctx context.Context, to *pb.ConnectionData) (string, error) {
	return kernelhost.NewDisk(cairn.ShareID(to.GetVolumeId())).Connect(ctx, NVMeLogin(to), to.GetTargetPortals())
}

func (kernelNVMe) Find(volume cairn.ShareID) (string, error) {
	return kernelhost.NewDisk(volume).Device()
}

func (kernelNVMe) Disconnect(ctx context.Context, volume cairn.ShareID) error {
	d := kernelhost.NewDisk(volume)
	if err := d.Flush(ctx); err != nil {
		return err
	}
	return d.Remove(ctx)
}

func (kernelNVMe) Abort(ctx context.Context, volume cairn.ShareID) error {
	return kernelhost.NewDisk(volume).Abort(ctx)
}

func nvmeCommands(to *pb.ConnectionData, quote func(string) string) (string, error) {
	// The path of an earlier attachment to a node that is down is never rejected. It keeps the old disk
	// alive, and the kernel then ignores the new one, which has the same ID.
	ofVolume := cairn.SubsystemNQN(cairn.ShareID(to.GetVolumeId()), "")
	lines := []string{"modprobe nvme_tcp", fmt.Sprintf(
		`for c in /sys/class/nvme/*; do grep -qsF %s $c/subsysnqn && ! grep -qxF %s $c/subsysnqn && ! grep -qx live $c/state && nvme disconnect --device ${c##*/}; done; true`,
		quote(ofVolume), quote(to.GetTargetNqn()))}
	for _, portal := range to.GetTargetPortals() {
		address, port, err := net.SplitHostPort(portal)
		if err != nil {
			return "", fmt.Errorf("portal: %w", err)
		}
		line := fmt.Sprintf("nvme connect --transport tcp --traddr %s --trsvcid %s --nqn %s --hostnqn %s --ctrl-loss-tmo -1 --reconnect-delay 1 --keep-alive-tmo 3",
			quote(address), quote(port), quote(to.GetTargetNqn()), quote(to.GetHostNqn()))
		if to.GetDhchapSecret() != "" {
			line += fmt.Sprintf(" --dhchap-secret %s --dhchap-ctrl-secret %s", quote(to.GetDhchapSecret()), quote(to.GetDhchapCtrlSecret()))
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n"), nil
}
