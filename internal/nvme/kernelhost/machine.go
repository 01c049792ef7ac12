// Package kernelhost connects volumes through the NVMe/TCP initiator of Linux. It uses the kernel's
// files instead of nvme-cli, which would show the keys in the list of processes.
package kernelhost

import (
	"bufio"
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// FollowedPaths is the value of AttachVolumeRequest.paths for a disk that has a monitor.
const FollowedPaths = "followed"

// uuidPrefix and a UUID form the NQN of a host.
const uuidPrefix = "nqn.2014-08.org.nvmexpress:uuid:"

// IsLoaded reports whether the kernel has its NVMe/TCP driver.
func IsLoaded() (bool, error) {
	_, err := os.Stat("/sys/module/nvme_tcp")
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// Load loads the kernel's driver. It returns cairn.ErrNotSupported if that cannot follow a volume.
func Load(ctx context.Context) error {
	isLoaded, err := IsLoaded()
	if err != nil {
		return err
	}
	if !isLoaded {
		if _, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "modprobe", Args: []string{"nvme_tcp"}}); err != nil {
			return fmt.Errorf("this machine's kernel has no NVMe/TCP driver (%v); install its module nvme_tcp: %w", err, cairn.ErrNotSupported)
		}
	}
	return checkMultipath("/")
}

func checkMultipath(root string) error {
	value, err := readOptional(root, "sys/module/nvme_core/parameters/multipath")
	if err == nil && value != "Y" {
		err = fmt.Errorf("this machine's kernel has no native NVMe multipath, so its disks could not follow a failover; boot it with nvme_core.multipath=Y: %w", cairn.ErrNotSupported)
	}
	return err
}

// CanAuthenticate reports whether the loaded driver has DH-HMAC-CHAP. It searches the kernel's
// symbols, because Linux 6.1 lists and accepts the options for keys even if it cannot use them.
func CanAuthenticate() (bool, error) {
	file, err := os.Open("/proc/kallsyms")
	if err != nil {
		return false, fmt.Errorf("features of the kernel: %w", err)
	}
	defer file.Close()
	lines := bufio.NewScanner(file)
	for lines.Scan() {
		if bytes.Contains(lines.Bytes(), []byte(" nvme_auth_negotiate")) {
			return true, nil
		}
	}
	return false, lines.Err()
}

// HostNQN returns the name of the system at root: that of nvme-cli, or else one that derives from
// the machine's ID.
func HostNQN(root string) (string, error) {
	if nqn, err := readOptional(root, "etc/nvme/hostnqn"); err != nil || nqn != "" {
		return nqn, err
	}
	if id, err := readOptional(root, "etc/nvme/hostid"); err != nil || id != "" {
		return uuidPrefix + id, err
	}
	machine, err := readOptional(root, "etc/machine-id")
	if err == nil && machine == "" {
		err = fmt.Errorf("this machine has neither /etc/nvme/hostnqn nor /etc/machine-id; install nvme-cli: %w", cairn.ErrPrecondition)
	}
	return DeriveNQN(machine), err
}

// DeriveNQN returns a host's name that does not reveal the key from which it derives.
func DeriveNQN(key string) string { return uuidPrefix + deriveUUID(key) }

// hostID returns the ID under which the system at root uses a name. Newer kernels reject an ID
// with two names, and a name with two IDs.
func hostID(root, nqn string) (string, error) {
	own, nqnErr := readOptional(root, "etc/nvme/hostnqn")
	id, idErr := readOptional(root, "etc/nvme/hostid")
	if err := errors.Join(nqnErr, idErr); err != nil {
		return "", err
	}
	isUUID := regexp.MustCompile(`^[[:xdigit:]]{8}(-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}$`).MatchString
	if nqn == own && id != "" {
		if !isUUID(id) {
			return "", fmt.Errorf("/etc/nvme/hostid: has %.40q; write a UUID to it: %w", id, cairn.ErrPrecondition)
		}
		return id, nil
	}
	if id := strings.TrimPrefix(nqn, uuidPrefix); isUUID(id) {
		return id, nil
	}
	return deriveUUID(nqn), nil
}

// deriveUUID returns a keyed hash, which is all that machine-id(5) lets programs pass on.
func deriveUUID(key string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte("cairn-nvme-host"))
	b := mac.Sum(nil)
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:16])
}

// readOptional returns the text of a file, or "" if it does not exist or its device is gone.
func readOptional(path ...string) (string, error) {
	text, err := os.ReadFile(filepath.Join(path...))
	if isGone(err) {
		return "", nil
	}
	return string(bytes.TrimSpace(text)), err
}
