package fence

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

var errUnknownListener = errors.New("cannot identify the listening process")

// CheckPortOwner returns cairn.ErrInUse if a process other than Cairn's server listens on the TCP
// port. The own function returns that server's PID, or 0 if it is not running. Cairn does not
// control what another process serves, and the packet filter would let clients reach it. Any other
// error means that the listener could not be identified.
func CheckPortOwner(port uint16, own func() int) error {
	listening, err := listeningSocketInodes(port)
	if err != nil {
		return err
	}
	if len(listening) == 0 {
		return nil
	}
	sockets, err := processSocketInodes(own())
	if err != nil {
		return fmt.Errorf("port %d: %w: %w", port, errUnknownListener, err)
	}
	for _, socket := range listening {
		if !slices.Contains(sockets, socket) {
			return fmt.Errorf("port %d: a server listens there that Cairn has not started; stop it: %w", port, cairn.ErrInUse)
		}
	}
	return nil
}

// Listens reports whether the process listens on the TCP port, on any address.
func Listens(port uint16, pid int) (bool, error) {
	listening, err := listeningSocketInodes(port)
	if err != nil {
		return false, err
	}
	sockets, err := processSocketInodes(pid)
	if err != nil {
		return false, fmt.Errorf("port %d: %w: %w", port, errUnknownListener, err)
	}
	return slices.ContainsFunc(listening, func(socket string) bool { return slices.Contains(sockets, socket) }), nil
}

// listeningSocketInodes returns the inodes of all sockets that listen on the port.
func listeningSocketInodes(port uint16) (inodes []string, _ error) {
	listeners, err := rawnet.ListListeners()
	if err != nil {
		return readListeners(port) // The kernel may lack the module tcp_diag.
	}
	for _, s := range listeners {
		if s.Local.Port() == port {
			inodes = append(inodes, fmt.Sprint(s.Inode))
		}
	}
	return inodes, nil
}

func readListeners(port uint16) (listening []string, err error) {
	for _, table := range []string{"/proc/self/net/tcp", "/proc/self/net/tcp6"} {
		text, err := os.ReadFile(table)
		// A kernel without IPv6 has no /proc/self/net/tcp6.
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, fmt.Errorf("port %d: %w: %w", port, errUnknownListener, err)
		}
		listening = append(listening, parseListeners(string(text), port)...)
	}
	return listening, nil
}

// parseListeners returns the inodes of the sockets that listen on the port in a proc_net_tcp(5)
// table.
func parseListeners(table string, port uint16) (inodes []string) {
	const local, state, inode, listens = 1, 3, 9, "0A"
	suffix := fmt.Sprintf(":%04X", port)
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) > inode && fields[state] == listens && strings.HasSuffix(fields[local], suffix) {
			inodes = append(inodes, fields[inode])
		}
	}
	return inodes
}

// processSocketInodes returns the inodes of a process's open sockets, or none if it has exited.
func processSocketInodes(pid int) (inodes []string, err error) {
	if pid == 0 {
		return nil, nil
	}
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		target, err := os.Readlink(filepath.Join(dir, entry.Name()))
		if err != nil {
			continue // The descriptor was closed meanwhile.
		}
		if inode, ok := strings.CutPrefix(target, "socket:["); ok {
			inodes = append(inodes, strings.TrimSuffix(inode, "]"))
		}
	}
	return inodes, nil
}
