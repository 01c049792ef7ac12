package cairn

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strings"
)

const subsystemPrefix = "nqn.2026-12.io.github.cairn-storage:"

// SubsystemNQN returns the name of an attachment's NVMe subsystem, which is the same on all nodes.
// The paths of a revoked attachment keep reconnecting, and must not reach the host's next one.
func SubsystemNQN(volume ShareID, attachment RuleID) string {
	return subsystemPrefix + string(volume) + ":" + string(attachment)
}

// ParseSubsystemNQN is the inverse of SubsystemNQN. The volume is "" for any other name.
func ParseSubsystemNQN(nqn string) (volume ShareID, attachment RuleID) {
	ids, hasPrefix := strings.CutPrefix(nqn, subsystemPrefix)
	if first, second, ok := strings.Cut(ids, ":"); hasPrefix && ok {
		return ShareID(first), RuleID(second)
	}
	return "", ""
}

// CheckHostNQN returns ErrInvalid if name is not the NVMe name of a host.
func CheckHostNQN(name string) error {
	// Linux takes the name in a list of options that commas separate.
	hasInvalidChar := strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`,'"\`, r) })
	if rest, ok := strings.CutPrefix(name, "nqn."); !ok || rest == "" || hasInvalidChar || len(name) > MaxInitiatorLength {
		return fmt.Errorf("initiator %.60q: want the host's NQN from /etc/nvme/hostnqn, which starts with nqn.: %w", name, ErrInvalid)
	}
	return nil
}

// DHCHAP holds the keys with which an NVMe host and its controllers authenticate each other.
type DHCHAP struct{ HostKey, ControllerKey DHCHAPKey }

// AttachmentDHCHAP derives the keys from an attachment's secret, so every node computes the same.
func AttachmentDHCHAP(secret string) DHCHAP {
	return DHCHAP{deriveKey([]byte(secret), "dhchap", ""), deriveKey([]byte(secret), "dhchap-controller", "")}
}

// DHCHAPKey is a key of DH-HMAC-CHAP that is used without a transformation.
type DHCHAPKey []byte

const dhchapPrefix = "DHHC-1:00:"

// Text returns the key in the form that hosts accept.
func (k DHCHAPKey) Text() string {
	checked := binary.LittleEndian.AppendUint32(append([]byte(nil), k...), crc32.ChecksumIEEE(k))
	return dhchapPrefix + base64.StdEncoding.EncodeToString(checked) + ":"
}

// ParseDHCHAPKey is the inverse of Text.
func ParseDHCHAPKey(text string) (DHCHAPKey, error) {
	checked, err := base64.StdEncoding.DecodeString(strings.TrimSuffix(strings.TrimPrefix(text, dhchapPrefix), ":"))
	if key := DHCHAPKey(checked[:max(0, len(checked)-crc32.Size)]); err == nil && len(key) > 0 && key.Text() == text {
		return key, nil
	}
	return nil, fmt.Errorf("DH-HMAC-CHAP key: is malformed: %w", ErrInvalid)
}
