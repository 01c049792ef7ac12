package node

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/internal/iostat"
)

// newIOMeter creates the component that measures I/O. WebDAV and NBD count their own requests. The
// other protocols are served outside this process, so their figures come from the kernel.
func (n *Node) newIOMeter(files *webdav.Exporter, logger *slog.Logger) *iostat.Meter {
	kernel, isFailing := iostat.Kernel{Proc: "/proc", Sys: "/sys"}, false
	external := slices.DeleteFunc(cairn.SettingProtocols(), func(p cairn.Protocol) bool { return !p.Traits().Gated && !p.Traits().BypassesFilter })
	return &iostat.Meter{History: &n.history, Collect: func(add func(cairn.ReplicaID, iostat.Reading)) (exported int) {
		count := func(id cairn.ReplicaID, reading iostat.Reading) { exported++; add(id, reading) }
		files.CollectIO(count)
		for _, server := range n.served().servers {
			if server.table != nil {
				server.table.CollectIO(count)
			}
		}
		roots := n.actor.ExportedRoots(external...)
		for id, device := range n.localDevices.devices.Range {
			roots[id.(cairn.ReplicaID)] = device.(iscsi.Device).Path()
		}
		maps.Copy(roots, n.mounter.Devices())
		err := kernel.Collect(roots, add)
		if err != nil && !isFailing {
			logger.Warn("cannot measure the I/O of some shares or volumes", "error", err)
		}
		isFailing = err != nil
		return exported + len(roots)
	}}
}

// localDevices tracks the block devices through which iSCSI targets serve synchronous or limited
// volumes. Their statistics show the hosts' requests on every kind of pool.
type localDevices struct {
	devices sync.Map // from cairn.ReplicaID to iscsi.Device
}

type connectDeviceFunc = func(context.Context, drivers.ExportSpec) (iscsi.Device, error)

// track returns a function like connect, whose devices are listed until they are closed.
func (l *localDevices) track(connect func(context.Context, drivers.ExportSpec) (iscsi.LimitedDevice, error)) connectDeviceFunc {
	return func(ctx context.Context, spec drivers.ExportSpec) (iscsi.Device, error) {
		device, err := connect(ctx, spec)
		if err != nil {
			return nil, err
		}
		l.devices.Store(spec.ID.Replica, device)
		return trackedDevice{device, func() { l.devices.CompareAndDelete(spec.ID.Replica, device) }}, nil
	}
}

// flushFailures is like export.Table.FlushFailures.
func (l *localDevices) flushFailures() map[cairn.ReplicaID]error {
	failures := make(map[cairn.ReplicaID]error)
	for id, device := range l.devices.Range {
		if d, ok := device.(interface{ FlushFailure() error }); ok && d.FlushFailure() != nil {
			failures[id.(cairn.ReplicaID)] = d.FlushFailure()
		}
	}
	return failures
}

type trackedDevice struct {
	iscsi.LimitedDevice
	forget func()
}

func (d trackedDevice) Close() error {
	d.forget()
	return d.LimitedDevice.Close()
}
