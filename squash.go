package cairn

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Squash specifies how an NFS server maps client user IDs to an anonymous user. The zero value
// selects the default from the node's configuration.
type Squash struct {
	Mode SquashMode
	// UID and GID identify the anonymous user. They apply to SquashRoot and SquashAll.
	UID, GID uint32
}

// SquashMode selects which client users are mapped to the anonymous user.
type SquashMode string

// The squash modes.
const (
	SquashNone SquashMode = "none" // No mapping: root on a client is root on the share.
	SquashRoot SquashMode = "root"
	SquashAll  SquashMode = "all"
)

// Nobody is the default UID and GID of the anonymous user. Share metadata can override it.
const Nobody uint32 = 65534

// The metadata keys that configure a share's NFS export. Any other key with NFSPrefix is rejected,
// because a typo would silently leave root unsquashed.
const (
	NFSPrefix  = "nfs:"
	KeySquash  = NFSPrefix + "squash"
	KeyAnonUID = NFSPrefix + "anonuid"
	KeyAnonGID = NFSPrefix + "anongid"
)

// ParseSquash parses the squash settings in a share's metadata. It returns ErrInvalid for invalid
// keys or values, and ErrNotSupported if the keys are set on a share that is not served over NFS.
func ParseSquash(protocol Protocol, metadata map[string]string) (Squash, error) {
	s := Squash{Mode: SquashMode(metadata[KeySquash])}
	for _, key := range slices.Sorted(maps.Keys(metadata)) {
		if !strings.HasPrefix(key, NFSPrefix) {
			continue
		}
		value, known := metadata[key], key == KeySquash || key == KeyAnonUID || key == KeyAnonGID
		switch {
		case !known:
			return Squash{}, fmt.Errorf("metadata %.60q: is unknown; the keys that begin with %s are %s, %s and %s: %w", key, NFSPrefix, KeySquash, KeyAnonUID, KeyAnonGID, ErrInvalid)
		case !protocol.Traits().Squashes:
			return Squash{}, fmt.Errorf("metadata %s: is for shares over nfs; this one is served over %s: %w", key, protocol, ErrNotSupported)
		case s.Mode != SquashNone && s.Mode != SquashRoot && s.Mode != SquashAll:
			return Squash{}, fmt.Errorf("metadata %s: is %.60q, want %s, %s or %s: %w", KeySquash, string(s.Mode), SquashNone, SquashRoot, SquashAll, ErrInvalid)
		case key == KeySquash:
			continue
		case s.Mode == SquashNone:
			return Squash{}, fmt.Errorf("metadata %s: has no effect with %s=%s; want %s or %s: %w", key, KeySquash, SquashNone, SquashRoot, SquashAll, ErrInvalid)
		}
		// 4294967295 is (uid_t)-1, which means "no change" to chown(2) and is not a valid ID.
		if id, err := strconv.ParseUint(value, 10, 32); err != nil || id == 1<<32-1 || strconv.FormatUint(id, 10) != value {
			return Squash{}, fmt.Errorf("metadata %s: is %.60q, want a number from 0 to 4294967294: %w", key, value, ErrInvalid)
		}
	}
	if s.Mode == SquashRoot || s.Mode == SquashAll {
		s.UID, s.GID = parseAnonymousID(metadata[KeyAnonUID]), parseAnonymousID(metadata[KeyAnonGID])
	}
	return s, nil
}

// parseAnonymousID parses a UID or GID. It returns Nobody if text is not a number.
func parseAnonymousID(text string) uint32 {
	if id, err := strconv.ParseUint(text, 10, 32); err == nil {
		return uint32(id)
	}
	return Nobody
}
