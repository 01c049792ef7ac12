package zfs

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// reservedProperties are the properties that only this package may set.
var reservedProperties = map[string]bool{
	"mountpoint": true, "canmount": true, "refquota": true, "quota": true, "reservation": true, "refreservation": true,
	"readonly": true, "snapdir": true, "sharenfs": true, "sharesmb": true, "zoned": true,
	"encryption": true, "keyformat": true, "keylocation": true, "pbkdf2iters": true,
}

// keySpec is the extra spec that names the node-local key file of an encrypted replica. The file
// contains 32 bytes or 64 hexadecimal digits.
const keySpec = "zfs:key_file"

var ciphers = regexp.MustCompile(`^(on|aes-(128|192|256)-(ccm|gcm))$`)

// createOptions is a CreateSpec translated into options for "zfs create".
type createOptions struct {
	limits     []string // options that enforce the size
	tuning              // tunable OpenZFS properties
	createOnly []string // options that cannot be set on a clone or a received dataset
	key        []byte   // encryption key, passed on stdin; nil without encryption
	keyFile    string   // path of the file that key was read from
}

// parseCreateSpec validates the whole spec before anything is created, and returns its options.
func (o *op) parseCreateSpec(spec drivers.CreateSpec) (createOptions, error) {
	if err := cairn.CheckSize(spec.Size); err != nil {
		return createOptions{}, err
	}
	thick, reserve := o.thick, int64(-1)
	for _, key := range slices.Sorted(maps.Keys(spec.Specs)) {
		value := spec.Specs[key]
		name, isZFSSpec := strings.CutPrefix(key, "zfs:")
		bad := fmt.Errorf("extra spec %s=%q: %w", key, value, cairn.ErrInvalid)
		switch {
		case !isZFSSpec, key == "zfs:encryption", key == keySpec:
		case tunable[name] && plainValue.MatchString(value):
		case key == "zfs:thick" && (value == "true" || value == "false"):
			thick = value == "true"
		case key == "zfs:snapshot_reserve_percent":
			percent, err := strconv.ParseInt(value, 10, 64)
			if err != nil || percent < 0 || percent > 10_000 {
				return createOptions{}, bad
			}
			reserve = percent
		case tunable[name], key == "zfs:thick":
			return createOptions{}, bad
		default:
			return createOptions{}, fmt.Errorf("extra spec %s: unknown to this driver: %w", key, cairn.ErrInvalid)
		}
	}
	w := createOptions{limits: sizeLimitOptions(spec.Format, spec.Size, thick, reserve), tuning: mergeTuningProperties(o.options, spec.Specs), createOnly: o.createOnlyOptions()}
	if isVolume(spec.Format) && o.options["recordsize"] == "" && spec.Specs["zfs:recordsize"] == "" {
		w.poolDefaults = append(w.poolDefaults, volumeRecordSize)
	}
	if err := o.addRequiredProperties(&w.tuning, spec); err != nil {
		return createOptions{}, err
	}
	return w, w.addEncryptionOptions(spec.Specs)
}

// sizeLimitOptions returns the options that limit a replica to size. reserve is the space for
// snapshots as a percentage of size, or -1 for no limit.
func sizeLimitOptions(format cairn.Format, size int64, thick bool, reserve int64) []string {
	bound := "refquota=" + formatBytes(size)
	// A volume needs no refquota, because the size of its disk file limits it.
	if isVolume(format) {
		bound = "cairn:format=" + formatBlock
	}
	set := []string{bound, "cairn:size=" + formatBytes(size), "snapdir=hidden"}
	if reserve >= 0 {
		set = append(set, "quota="+formatBytes(sizeWithSnapshotReserve(size, reserve)), "cairn:reserve="+strconv.FormatInt(reserve, 10))
	}
	if thick {
		set = append(set, "refreservation="+formatBytes(size), "cairn:thick=on")
	}
	return propertiesToOptionArgs(set...)
}

// sizeWithSnapshotReserve returns size plus the given percentage for snapshots.
func sizeWithSnapshotReserve(size, percent int64) int64 {
	return size + size/100*percent + size%100*percent/100
}

// addEncryptionOptions adds the options for native encryption and reads the key.
func (w *createOptions) addEncryptionOptions(specs map[string]string) error {
	cipher, file := specs["zfs:encryption"], specs[keySpec]
	if cipher == "" && file == "" || cipher == "off" && file == "" {
		return nil
	}
	if !ciphers.MatchString(cipher) {
		return fmt.Errorf("extra spec zfs:encryption=%q: want on, or a cipher such as aes-256-gcm, together with %s: %w", cipher, keySpec, cairn.ErrInvalid)
	}
	format, key, err := readKeyFile(file)
	if err != nil {
		return err
	}
	w.key, w.keyFile = key, file
	w.createOnly = append(w.createOnly, propertiesToOptionArgs("encryption="+cipher, "keyformat="+format, "keylocation=prompt", "cairn:key="+file)...)
	return nil
}

// hasOwnEncryptionKey reports whether a dataset is encrypted with its own key rather than the
// pool's.
func (p *Pool) hasOwnEncryptionKey(r row) bool {
	root := r["encryptionroot"]
	return root != "" && root != p.dataset && !strings.HasPrefix(p.dataset, root+"/")
}

// checkEncryptionMatches verifies that an existing dataset has the requested encryption. If the
// request names a key file, the dataset must be encrypted with its own key. Otherwise, the
// dataset's own key, if any, must be loaded. A dataset with the cairn:key property passed these
// checks in an earlier call.
func (p *Pool) checkEncryptionMatches(w createOptions, r row) error {
	switch {
	case w.keyFile != "" && r["encryptionroot"] == "":
		return fmt.Errorf("extra spec zfs:encryption: %s exists already and is not encrypted: %w", r["name"], cairn.ErrInvalid)
	case r["cairn:key"] != "":
	case w.keyFile != "" && !p.hasOwnEncryptionKey(r):
		return fmt.Errorf("extra spec zfs:encryption: %s exists already and has the key of %s, not its own: %w", r["name"], r["encryptionroot"], cairn.ErrInvalid)
	case w.keyFile == "" && p.hasOwnEncryptionKey(r) && r["keystatus"] == "unavailable":
		return fmt.Errorf("%s is encrypted with a key that is not loaded here, and the share type does not name one: %w", r["name"], cairn.ErrInvalid)
	}
	return nil
}

// readKeyFile reads a key file and returns the key with its OpenZFS key format.
func readKeyFile(file string) (format string, key []byte, err error) {
	if !path.IsAbs(file) || path.Clean(file) != file {
		return "", nil, fmt.Errorf("extra spec %s=%q: want the absolute path of a file on the node: %w", keySpec, file, cairn.ErrInvalid)
	}
	key, err = os.ReadFile(file)
	if err != nil {
		return "", nil, fmt.Errorf("encryption key: %w: %w", cairn.ErrUnavailable, err)
	}
	digits := strings.TrimSuffix(string(key), "\n")
	if _, err := hex.DecodeString(digits); err == nil && len(digits) == 64 {
		return "hex", []byte(digits + "\n"), nil
	}
	if len(key) == 32 {
		return "raw", key, nil
	}
	return "", nil, fmt.Errorf("encryption key %s: has %d bytes; want 32, or 64 hexadecimal digits: %w", file, len(key), cairn.ErrInvalid)
}

// createDataset runs a command that creates a dataset of a replica, and passes the key on stdin.
func (o *op) createDataset(w createOptions, args []string, more ...string) error {
	_, err := o.runCmd(tool.Cmd{Name: "zfs", Args: slices.Concat(args, unsharedOptions(), more), Stdin: w.key})
	return w.addRejectedSpecToError(err)
}

// missingKeyError returns an error that tells the operator how to load an encryption key by hand,
// because Cairn has no file for it. Normally this is the pool's key. For a replica received by an
// older Cairn version, it is the key of the sending pool.
func missingKeyError(r row) error {
	root, inherit := r["encryptionroot"], ""
	if root == r["name"] && r["cairn:id"] != "" && r["cairn:adopted"] == "" {
		inherit = fmt.Sprintf(" && zfs change-key -i '%s'", root)
	}
	return fmt.Errorf("its encryption key is not loaded; run on this node: zfs load-key '%s'%s: %w", root, inherit, cairn.ErrUnavailable)
}

// loadEncryptionKey loads an encrypted replica's key into the kernel from the file named by
// cairn:key. During a revert the encryption root may be a sibling dataset, whose key "zfs promote"
// has unloaded.
func (o *op) loadEncryptionKey(f observation) error {
	file := f.row["cairn:key"]
	if file == "" {
		return fmt.Errorf("dataset %s: %w", f.name, missingKeyError(f.row))
	}
	_, key, err := readKeyFile(file)
	if err != nil {
		return fmt.Errorf("dataset %s: %w", f.name, err)
	}
	_, err = o.runCmd(tool.Cmd{Name: "zfs", Args: []string{"load-key", cmp.Or(f.row["encryptionroot"], f.name)}, Stdin: key})
	return err
}
