package lio

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"time"

	"golang.org/x/sys/unix"
)

// libfc can fail to complete a login for ever: some of its states have no timeout, and two ports
// whose beacons coincide each forget the other just before its request arrives. The kernel does not
// list such a host, so only its beacons show it. A LOGO makes the host start again.

const (
	// loginTimeout is how long a host may send beacons without a login, which takes two of them.
	loginTimeout = 30 * time.Second
	// beaconTimeout is the kernel's time after which a port without a beacon has left.
	beaconTimeout = 20 * time.Second
	// maxFramesPerPoll bounds the work, and the hosts that are remembered.
	maxFramesPerPoll = 4096
)

// beaconListener finds the hosts that announce themselves to one FCoE port, but do not log in.
type beaconListener struct {
	socket, ifindex int
	waiting         map[portID]loginWait
}

// loginWait has the first and the last beacon of a host since its last login or LOGO.
type loginWait struct{ first, last time.Time }

func listenForBeacons(ifindex int) (*beaconListener, error) {
	socket, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("packet socket: %w", err)
	}
	// This protocol gets frames after the packet filter, so hidden hosts are not among them.
	fip := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_FIP))
	if err := unix.Bind(socket, &unix.SockaddrLinklayer{Protocol: fip, Ifindex: ifindex}); err != nil {
		return nil, errors.Join(fmt.Errorf("packet socket: %w", err), unix.Close(socket))
	}
	return &beaconListener{socket, ifindex, make(map[portID]loginWait)}, nil
}

// findStalledHosts returns the hosts that have waited for loginTimeout, and starts their wait again.
func (l *beaconListener) findStalledHosts(sys fs.FS, c controller) (stalled []portID, _ error) {
	now, header := time.Now(), make([]byte, 2*macLength)
	for range maxFramesPerPoll {
		n, err := unix.Read(l.socket, header)
		if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.ENETDOWN) {
			break
		} else if err != nil {
			return nil, fmt.Errorf("read beacons: %w", err)
		}
		source := header[macLength:]
		// Of all FIP frames, only beacons have a port's address as their source.
		if id := portID(source[3:]); n == len(header) && string(source) == string(id.mac()) {
			wait, isKnown := l.waiting[id]
			if wait.last = now; !isKnown {
				wait.first = now
			}
			l.waiting[id] = wait
		}
	}
	for _, dir := range glob(sys, c.dir+"/rport-*") {
		attrs := dir + "/fc_remote_ports/" + path.Base(dir)
		state, stateErr := readSysfs(sys, attrs+"/port_state")
		if stateErr != nil && !errors.Is(stateErr, fs.ErrNotExist) { // Remote ports come and go.
			return nil, stateErr
		}
		if state != "Online" {
			continue
		}
		id, err := readPortID(sys, attrs)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		delete(l.waiting, id)
	}
	for id, wait := range l.waiting {
		if now.Sub(wait.last) > beaconTimeout {
			delete(l.waiting, id)
		} else if now.Sub(wait.first) >= loginTimeout {
			delete(l.waiting, id)
			stalled = append(stalled, id)
		}
	}
	return stalled, nil
}

// beaconListeners has a listener for each port.
type beaconListeners map[Port]*beaconListener

// restartStalledLogins sends LOGO to the hosts that do not complete their login, and returns them.
func (all beaconListeners) restartStalledLogins(sys fs.FS, c controller) ([]portID, error) {
	ifindex, err := c.readIfindex(sys)
	if err != nil {
		return nil, err
	}
	if old := all[c.Port]; old == nil || old.ifindex != ifindex {
		listener, err := listenForBeacons(ifindex)
		if err != nil {
			return nil, err
		}
		if all[c.Port] = listener; old != nil {
			old.close()
		}
	}
	hosts, err := all[c.Port].findStalledHosts(sys, c)
	if err != nil {
		return nil, err
	}
	return hosts, c.logOut(sys, hosts)
}

func (l *beaconListener) close() { _ = unix.Close(l.socket) } // It has only received frames.

func (all beaconListeners) close() {
	for _, listener := range all {
		listener.close()
	}
}
