package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Directories in the sandbox. Everything else that is writable is in memory.
const (
	stateDir  = "/state"  // the server's state directory on the node
	sharesDir = "/shares" // mount points of the exports' roots
)

// enter is the child's first stage. It builds the private root, drops capabilities and executes the
// second stage. Capabilities belong to a thread, so only an exec drops them for the whole process.
func enter(hostname, state string) error {
	unix.Umask(0o022)
	if err := unix.Sethostname([]byte(hostname)); err != nil {
		return fmt.Errorf("host name %q: %w", hostname, err)
	}
	if err := pivotRoot(state); err != nil {
		return fmt.Errorf("private root: %w", err)
	}
	if err := dropCapabilities(); err != nil {
		return fmt.Errorf("drop capabilities: %w", err)
	}
	env := []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "GOMAXPROCS=2"}
	return unix.Exec(selfPath, []string{"cairn", serveArg, hostname}, env)
}

// pivotRoot replaces the copy of the node's mounts, which would keep their file systems busy.
func pivotRoot(state string) error {
	root := filepath.Join(state, "root")
	if err := mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := os.MkdirAll(root, 0o700); err != nil {
		return err
	}
	if err := mount("tmpfs", root, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=0755,size=1g"); err != nil {
		return err
	}
	if err := populateRoot(root); err != nil {
		return err
	}
	if err := errors.Join(mount(state, root+stateDir, "", unix.MS_BIND, ""), mount("proc", root+"/proc", "proc", unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV, "")); err != nil {
		return err
	}
	if err := mount("tmpfs", root+devicesDir, "tmpfs", unix.MS_NOSUID|unix.MS_NOEXEC, "mode=0700,size=4k"); err != nil {
		return err
	}
	if err := os.Chdir(root); err != nil {
		return err
	}
	// See pivot_root(2): this stacks the old root on the new one, from where it can be detached.
	if err := unix.PivotRoot(".", "."); err != nil {
		return fmt.Errorf("pivot_root: %w", err)
	}
	return errors.Join(unix.Unmount(".", unix.MNT_DETACH), os.Chdir("/"))
}

func populateRoot(root string) (err error) {
	for _, dir := range []string{
		stateDir, devicesDir, "/proc", "/dev/shm", "/etc/samba", "/etc/ssl", "/run/samba", "/tmp", "/var/tmp", "/var/cache/samba", "/var/lib/nfs/ganesha",
		"/var/lib/samba/private", "/var/log/samba",
	} {
		err = errors.Join(err, os.MkdirAll(root+dir, 0o755))
	}
	err = errors.Join(err, os.Mkdir(root+sharesDir, 0o700), unix.Chmod(root+"/tmp", 0o1777), unix.Chmod(root+"/var/tmp", 0o1777))
	for link, target := range map[string]string{"/etc/mtab": "/proc/self/mounts", "/var/run": "/run", "/dev/fd": "/proc/self/fd"} {
		err = errors.Join(err, os.Symlink(target, root+link))
	}
	for name, text := range map[string]string{
		"passwd":        "root:x:0:0::/:/bin/false\nnobody:x:65534:65534::/:/bin/false\n",
		"group":         "root:x:0:\nnogroup:x:65534:\n",
		"nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
		"resolv.conf":   "",
		"idmapd.conf":   "",
	} {
		err = errors.Join(err, os.WriteFile(root+"/etc/"+name, []byte(text), 0o644))
	}
	for _, path := range []string{
		"/usr", "/usr/local", "/bin", "/sbin", "/lib", "/lib64", "/dev/null", "/dev/zero", "/dev/random", "/dev/urandom",
		"/etc/alternatives", "/etc/gss", "/etc/ld.so.cache", "/etc/netconfig", "/etc/protocols", "/etc/services", "/etc/ssl/certs", "/etc/ssl/openssl.cnf",
	} {
		err = errors.Join(err, bindReadOnly(path, root+path))
	}
	return err
}

// bindReadOnly makes a file or directory of the node visible, if it exists, without the mounts
// below it.
func bindReadOnly(source, point string) error {
	info, err := os.Stat(source)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
	case info.IsDir():
		err = os.MkdirAll(point, 0o755)
	default:
		err = os.WriteFile(point, nil, 0o644)
	}
	if err != nil {
		return err
	}
	if err := mount(source, point, "", unix.MS_BIND, ""); err != nil {
		return err
	}
	return mount("", point, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY|unix.MS_NOSUID, "")
}

func mount(source, point, kind string, flags uintptr, options string) error {
	if err := unix.Mount(source, point, kind, flags, options); err != nil {
		return fmt.Errorf("mount %s: %w", point, err)
	}
	return nil
}

// dropCapabilities limits what the next exec grants. Without CAP_NET_ADMIN and CAP_NET_RAW, the
// daemons can neither open the gate nor change the link.
func dropCapabilities() error {
	kept := []uintptr{
		// The daemons act for any user, and Ganesha opens files by handle.
		unix.CAP_CHOWN, unix.CAP_DAC_OVERRIDE, unix.CAP_DAC_READ_SEARCH, unix.CAP_FOWNER, unix.CAP_FSETID, unix.CAP_MKNOD, unix.CAP_SETFCAP,
		unix.CAP_SETUID, unix.CAP_SETGID, unix.CAP_LEASE, unix.CAP_NET_BIND_SERVICE, unix.CAP_SYS_RESOURCE,
		// The exporters mount roots and inspect and kill smbd. Samba writes security.NTACL.
		unix.CAP_SYS_ADMIN, unix.CAP_SYS_PTRACE, unix.CAP_KILL,
	}
	for capability := uintptr(0); ; capability++ {
		if slices.Contains(kept, capability) {
			continue
		}
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0); errors.Is(err, unix.EINVAL) {
			break // The kernel knows no further capability.
		} else if err != nil {
			return fmt.Errorf("needs CAP_SETPCAP: %w", err)
		}
	}
	header, sets := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return err
	}
	sets[0].Inheritable, sets[1].Inheritable = 0, 0
	return unix.Capset(&header, &sets[0])
}

func writeHosts(hostname string, addresses []netip.Addr) error {
	var hosts strings.Builder
	hosts.WriteString("127.0.0.1 localhost\n::1 localhost\n")
	for _, address := range addresses {
		fmt.Fprintln(&hosts, address, hostname)
	}
	return os.WriteFile("/etc/hosts", []byte(hosts.String()), 0o644)
}
