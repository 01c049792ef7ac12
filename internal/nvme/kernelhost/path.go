package kernelhost

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
)

// kernelTimeout bounds the wait for the kernel to create or delete a path.
const kernelTimeout = time.Minute

// Login holds what the kernel presents to a node. The keys are empty for a host that is admitted by
// its address.
type Login struct{ Subsystem, Host, HostKey, ControllerKey string }

// Path is a controller of the kernel: the connection to one node.
type Path struct {
	// Portal is invalid if the path does not use TCP.
	Portal netip.AddrPort
	// IsLive is true while the path is connected, and IsUsable if its node also serves the volume.
	IsLive, IsUsable bool

	dir, namespace string // in sysfs; namespace is "" until the kernel has found one
}

func isGone(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENODEV) }

func readPath(dir string) (Path, error) {
	address, addressErr := readOptional(dir, "address")
	state, stateErr := readOptional(dir, "state")
	p := Path{Portal: parseAddress(address), IsLive: state == "live", dir: dir}
	namespaces, err := filepath.Glob(dir + "/nvme*n*")
	if len(namespaces) > 0 {
		p.namespace = namespaces[0]
		state, err = readOptional(p.namespace, "ana_state")
		p.IsUsable = p.IsLive && state == "optimized"
	}
	return p, errors.Join(addressErr, stateErr, err)
}

// parseAddress parses a text such as "traddr=10.0.0.1,trsvcid=4420,src_addr=10.0.0.9".
func parseAddress(text string) netip.AddrPort {
	values := make(map[string]string)
	for option := range strings.SplitSeq(text, ",") {
		key, value, _ := strings.Cut(option, "=")
		values[key] = value
	}
	if strings.Contains(values["traddr"], ":") {
		values["traddr"] = "[" + values["traddr"] + "]"
	}
	portal, _ := netip.ParseAddrPort(values["traddr"] + ":" + values["trsvcid"]) // See Path.Portal.
	return portal
}

// options returns the request for a path that reconnects for ever. The kernel separates options by
// commas, so each value is validated.
func (l Login) options(volume cairn.ShareID, portal netip.AddrPort, id string) (string, error) {
	text := fmt.Sprintf("transport=tcp,traddr=%s,trsvcid=%d,nqn=%s,hostnqn=%s,hostid=%s,ctrl_loss_tmo=-1,reconnect_delay=1,keep_alive_tmo=3",
		portal.Addr(), portal.Port(), l.Subsystem, l.Host, id)
	if named, _ := cairn.ParseSubsystemNQN(l.Subsystem); named != volume || cairn.CheckHostNQN(l.Subsystem) != nil {
		return "", fmt.Errorf("subsystem %.223q: is not one of volume %s: %w", l.Subsystem, volume, cairn.ErrInvalid)
	}
	if l.HostKey == "" {
		return text, cairn.CheckHostNQN(l.Host)
	}
	_, hostErr := cairn.ParseDHCHAPKey(l.HostKey)
	_, controllerErr := cairn.ParseDHCHAPKey(l.ControllerKey)
	return text + ",dhchap_secret=" + l.HostKey + ",dhchap_ctrl_secret=" + l.ControllerKey, errors.Join(cairn.CheckHostNQN(l.Host), hostErr, controllerErr)
}

// AddPath connects one portal. It succeeds if the disk has that path.
func (d *Disk) AddPath(ctx context.Context, login Login, portal netip.AddrPort) error {
	id, err := hostID("/", login.Host)
	if err != nil {
		return err
	}
	options, err := login.options(d.volume, portal, id)
	if err != nil {
		return err
	}
	switch err := awaitKernel(ctx, func() error { return createController(options) }); {
	case err == nil, errors.Is(err, syscall.EALREADY):
		return nil
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ETIMEDOUT), errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return fmt.Errorf("portal %s: %v; check its node, and the firewalls in between: %w", portal, errors.Unwrap(err), cairn.ErrUnavailable)
	default:
		return fmt.Errorf("portal %s: the kernel has not connected, and dmesg shows why: %w", portal, err)
	}
}

func createController(options string) error {
	file, err := os.OpenFile("/dev/nvme-fabrics", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := file.WriteString(options); err != nil {
		return err
	}
	var instance int
	if _, err := fmt.Fscanf(file, "instance=%d,", &instance); err != nil {
		return fmt.Errorf("%s: name of the new controller: %w", file.Name(), err)
	}
	// The kernel lets all users read the keys.
	for _, key := range []string{"dhchap_secret", "dhchap_ctrl_secret"} {
		if err := os.Chmod(fmt.Sprintf("/sys/class/nvme/nvme%d/%s", instance, key), 0o600); err != nil && !isGone(err) {
			return err
		}
	}
	return nil
}

// Remove deletes the path. The requests of a disk fail when its last path is gone.
func (p Path) Remove(ctx context.Context) error {
	return awaitKernel(ctx, func() error { return p.write("delete_controller", "1") })
}

// SetWaiting makes the path reconnect for ever, or only for about two minutes.
func (p Path) SetWaiting(isUnlimited bool) error {
	if isUnlimited {
		return p.write("ctrl_loss_tmo", "-1")
	}
	return p.write("ctrl_loss_tmo", "120")
}

func (p Path) write(attribute, value string) error {
	file, err := os.OpenFile(filepath.Join(p.dir, attribute), os.O_WRONLY, 0)
	if err == nil {
		_, err = file.WriteString(value)
		err = errors.Join(err, file.Close())
	}
	if isGone(err) {
		return nil
	}
	return err
}

// awaitKernel runs a call that no signal interrupts. After a timeout, the call continues.
func awaitKernel(ctx context.Context, call func() error) error {
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	if err := ctx.Err(); err != nil {
		return err
	}
	result := make(chan error, 1)
	go func() { result <- call() }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
