package libvirt

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/hypervisor"
	"github.com/cairn-storage/cairn/drivers/record"
)

// The directories of libvirt's system instance, and that of the hook.
const (
	definitionDir = "etc/libvirt/qemu"
	statusDir     = "run/libvirt/qemu"
	saveDir       = "var/lib/libvirt/qemu/save"
	stateDir      = "run/cairn/libvirt"
)

// migrationLifetime is how long after announcing a migration libvirt may prepare its guest.
const migrationLifetime = time.Minute

// Host is a machine that runs libvirt.
type Host struct{ root string }

// OpenHost returns the machine whose root directory is given.
func OpenHost(root string) (Host, error) {
	return Host{root}, os.MkdirAll(filepath.Join(root, stateDir), 0o755)
}

func (h Host) statePath(name string) string { return filepath.Join(h.root, stateDir, name) }

// FirstStart returns when it was first called since the machine has booted.
func (h Host) FirstStart() (time.Time, error) {
	file, err := os.OpenFile(h.statePath("first-start"), os.O_CREATE|os.O_RDONLY, 0o600)
	if err != nil {
		return time.Time{}, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return time.Time{}, err
	}
	return info.ModTime(), nil
}

// ExpectMigration records that the guest is about to arrive from another host.
func (h Host) ExpectMigration(guest string) error {
	version, err := h.definitionVersion(guest)
	if err != nil {
		return err
	}
	return os.WriteFile(h.statePath(guest+".migration"), []byte(version), 0o600)
}

// TakeMigration reports whether the start of the guest is the migration that was announced, and
// forgets the announcement. An offline migration is announced too, but only writes the definition.
func (h Host) TakeMigration(guest string, now time.Time) (bool, error) {
	path := h.statePath(guest + ".migration")
	info, err := os.Stat(path)
	if err != nil {
		return false, ignoreMissing(err)
	}
	announced, readErr := os.ReadFile(path)
	version, versionErr := h.definitionVersion(guest)
	if err := errors.Join(readErr, versionErr, os.Remove(path)); err != nil {
		return false, err
	}
	return string(announced) == version && now.Sub(info.ModTime()) < migrationLifetime, nil
}

func (h Host) definitionVersion(guest string) (string, error) {
	info, err := os.Stat(filepath.Join(h.root, definitionDir, guest+".xml"))
	if err != nil {
		return "", ignoreMissing(err)
	}
	return info.ModTime().UTC().Format(time.RFC3339Nano), nil
}

// IsSaved reports whether virsh managedsave has stored the guest's memory.
func (h Host) IsSaved(guest string) (bool, error) {
	return exists(filepath.Join(h.root, saveDir, guest+".save"))
}

// savedAttachmentsDir is beside the saved memory, because it must last as long.
func (h Host) savedAttachmentsDir(guest string) string {
	return filepath.Join(h.root, saveDir, guest+".cairn")
}

// RecordSavedAttachment stores the ID of the attachment with which a saved guest has used a disk.
func (h Host) RecordSavedAttachment(guest, disk, attachment string) error {
	if err := os.MkdirAll(h.savedAttachmentsDir(guest), 0o700); err != nil {
		return err
	}
	return record.WriteFile(filepath.Join(h.savedAttachmentsDir(guest), disk), []byte(attachment), 0o600)
}

// SavedAttachment returns what RecordSavedAttachment has stored, or "".
func (h Host) SavedAttachment(guest, disk string) (string, error) {
	id, err := os.ReadFile(filepath.Join(h.savedAttachmentsDir(guest), disk))
	return string(id), ignoreMissing(err)
}

// ForgetSavedAttachments undoes RecordSavedAttachment for all disks of a guest.
func (h Host) ForgetSavedAttachments(guest string) error {
	return os.RemoveAll(h.savedAttachmentsDir(guest))
}

// Claim makes a guest a user of its disks until Unclaim. libvirt writes the guest's status file
// only after it has started QEMU.
func (h Host) Claim(guest string, definition []byte) error {
	path := h.statePath(guest + ".xml")
	if err := os.WriteFile(path+".new", definition, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// IsClaimed reports whether the guest's last start is incomplete.
func (h Host) IsClaimed(guest string) (bool, error) { return exists(h.statePath(guest + ".xml")) }

// Unclaim undoes Claim, if that was called.
func (h Host) Unclaim(guest string) error {
	return ignoreMissing(os.Remove(h.statePath(guest + ".xml")))
}

// FindOtherUser returns another guest that is starting or running with a disk, and how it uses the
// disk. The name is "" if there is none.
func (h Host) FindOtherUser(guest, id string) (name string, use Disk, err error) {
	// A guest gets its status file before it loses its claim, so this order misses none.
	for _, dir := range []string{stateDir, statusDir} {
		entries, err := os.ReadDir(filepath.Join(h.root, dir))
		if ignoreMissing(err) != nil {
			return "", Disk{}, err
		}
		for _, entry := range entries {
			if filepath.Ext(entry.Name()) != ".xml" || entry.Name() == guest+".xml" {
				continue
			}
			other, err := readGuest(filepath.Join(h.root, dir, entry.Name()))
			if err != nil {
				return "", Disk{}, err
			}
			for _, disk := range other.Disks {
				if disk.ID == id {
					return other.Name, disk, nil
				}
			}
		}
	}
	return "", Disk{}, nil
}

// readGuest returns no disks for a guest that has just stopped.
func readGuest(path string) (Guest, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return Guest{}, ignoreMissing(err)
	}
	guest, err := ParseGuest(text)
	if err != nil && !errors.Is(err, cairn.ErrInvalid) {
		return Guest{}, fmt.Errorf("%s: %w", path, err)
	}
	return guest, nil
}

// WithLock runs do while no other call of the hook works on the disk.
func (h Host) WithLock(ctx context.Context, id string, do func() error) error {
	return hypervisor.WithLock(ctx, filepath.Join(h.root, stateDir), id, do)
}

func exists(path string) (bool, error) {
	_, err := os.Stat(path)
	return err == nil, ignoreMissing(err)
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
