package sim

import (
	"encoding/hex"
	"fmt"
	"strings"
)

// keyState is the encryption state that an encryption root shares with the file systems that
// inherit its key.
type keyState struct {
	root   *dataset
	cipher string
	format string // keyformat: raw, hex or passphrase
	key    string
	loaded bool
}

func (d *dataset) isKeyUnavailable() bool { return d.encryption != nil && !d.encryption.loaded }

// becomeEncryptionRoot makes a promoted clone the encryption root in place of its origin. The new
// root's key is not loaded.
func (d *dataset) becomeEncryptionRoot(from *dataset) {
	if l := from.encryption; l != nil && l.root == from {
		l.root, l.loaded = d, false
	}
}

func (l *keyState) propertyValue(name string) string {
	switch {
	case l == nil:
		return "-"
	case name == "encryptionroot":
		return l.root.name
	case l.loaded:
		return "available"
	}
	return "unavailable"
}

// lookupEncryptionProperty returns the value of keylocation or of an encryption property that is
// fixed at creation.
func (z *ZFS) lookupEncryptionProperty(e entity, name string) value {
	def, l := properties[name], e.fileSystem().encryption
	switch {
	case l == nil || name == "keylocation" && l.root != e.dataset:
		if v, ok := e.ownPropertyValue(name); ok {
			return v
		}
		return value{def.value, "default"}
	case name == "encryption":
		return value{l.cipher, "-"}
	case name == "keyformat":
		return value{l.format, "-"}
	case name == "keylocation":
		return value{"prompt", "local"}
	}
	return value{def.value, "-"}
}

// initEncryption gives a new file system its own key from stdin, or the key of its parent or
// origin. It returns the settings that are unrelated to encryption.
func (d *dataset) initEncryption(set []setting, parent *dataset, origin *snapshot, stdin []byte) ([]setting, error) {
	var rest []setting
	keyProps := make(map[string]string)
	for _, s := range set {
		switch s.name {
		case "encryption", "keyformat", "keylocation":
			keyProps[s.name] = s.value
		default:
			rest = append(rest, s)
		}
	}
	inherited := parent.encryption
	if origin != nil {
		inherited = origin.dataset.encryption
	}
	if len(keyProps) == 0 {
		if origin == nil && inherited != nil && !inherited.loaded {
			return nil, newToolError("encryption root's key is not loaded or provided")
		}
		d.encryption = inherited
		return rest, nil
	}
	return rest, d.createEncryptionKey(keyProps, origin, stdin)
}

func (d *dataset) createEncryptionKey(keyProps map[string]string, origin *snapshot, stdin []byte) error {
	cipher := keyProps["encryption"]
	if cipher == "on" {
		cipher = "aes-256-gcm"
	}
	switch {
	case origin != nil, keyProps["keylocation"] != "" && keyProps["keylocation"] != "prompt":
		return notSimulatedError("a key of a clone, or in a file")
	case cipher == "" || cipher == "off":
		if keyProps["keyformat"] != "" && cipher != "off" || cipher == "off" && len(keyProps) > 1 {
			return newToolError("Encryption must be turned on to set encryption properties.")
		}
		d.props["encryption"] = "off"
		return nil
	case keyProps["keyformat"] == "":
		return newToolError("Keyformat required for new encryption root.")
	}
	key, err := readKey(keyProps["keyformat"], stdin)
	if err != nil {
		return err
	}
	d.encryption = &keyState{root: d, cipher: cipher, format: keyProps["keyformat"], key: key, loaded: true}
	return nil
}

// readKey parses a key in the given format from stdin.
func readKey(format string, stdin []byte) (string, error) {
	key := strings.TrimSuffix(string(stdin), "\n")
	switch format {
	case "raw":
		key = string(stdin)
		switch {
		case len(key) < 32:
			return "", newToolError("Raw key too short (expected 32).")
		case len(key) > 32:
			return "", newToolError("Raw key too long (expected 32).")
		}
	case "hex":
		_, err := hex.DecodeString(key)
		switch {
		case len(key) < 64:
			return "", newToolError("Hex key too short (expected 64).")
		case len(key) > 64:
			return "", newToolError("Hex key too long (expected 64).")
		case err != nil:
			return "", newToolError("Invalid hex character detected.")
		}
	case "passphrase":
		switch {
		case len(key) < 8:
			return "", newToolError("Passphrase too short (min 8).")
		case len(key) > 512:
			return "", newToolError("Passphrase too long (max 512).")
		}
	default:
		return "", notSimulatedError("keyformat %q", format)
	}
	return key, nil
}

// newKeyError is like newToolError for key commands, which exit with 255.
func newKeyError(format string, args ...any) error {
	return &failure{text: fmt.Errorf(format, args...).Error(), code: 255}
}

func (z *ZFS) runLoadKey(c *call) error {
	d, err := z.openDataset(c.args[0])
	if err != nil {
		return err
	}
	const what = "Key load error"
	l := d.encryption
	switch {
	case l == nil:
		return newKeyError("%s: '%s' is not encrypted.", what, d.name)
	case l.root != d:
		return newKeyError("%s: Keys must be loaded for encryption root of '%s' (%s).", what, d.name, l.root.name)
	case l.loaded:
		return newKeyError("%s: Key already loaded for '%s'.", what, d.name)
	}
	key, err := readKey(l.format, c.stdin)
	if err != nil {
		return newKeyError("%s: %w", what, err)
	}
	if key != l.key {
		return newKeyError("%s: Incorrect key provided for '%s'.", what, d.name)
	}
	l.loaded = true
	return nil
}

func (z *ZFS) runUnloadKey(c *call) error {
	d, err := z.openDataset(c.args[0])
	if err != nil {
		return err
	}
	const what = "Key unload error"
	l := d.encryption
	switch {
	case l == nil:
		return newKeyError("%s: '%s' is not encrypted.", what, d.name)
	case l.root != d:
		return newKeyError("%s: Keys must be unloaded for encryption root of '%s' (%s).", what, d.name, l.root.name)
	case !l.loaded:
		return newKeyError("%s: Key already unloaded for '%s'.", what, d.name)
	}
	for _, other := range z.datasets {
		if other.encryption == l && other.mountedAt != "" {
			return newKeyError("%s: '%s' is busy.", what, d.name)
		}
	}
	l.loaded = false
	return nil
}

func (z *ZFS) runChangeKey(c *call) error {
	d, err := z.openDataset(c.args[0])
	if err != nil {
		return err
	}
	const what = "Key change error"
	l := d.encryption
	switch {
	case l != nil && l.root != d:
		return notSimulatedError("%s", c.cmd)
	case l == nil:
		return newKeyError("%s: Dataset not encrypted.", what)
	case !l.loaded:
		return newKeyError("%s: Key must be loaded.", what)
	}
	key, err := readKey(l.format, c.stdin)
	if err != nil {
		return newKeyError("%s: %w", what, err)
	}
	l.key = key
	return nil
}
