package cairn

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
)

// SMBOptions are the options of an SMB share. They are stored in its metadata.
type SMBOptions struct {
	// HasTimeMachine lets Macs use the share as a backup disk.
	HasTimeMachine bool `json:",omitempty"`
	// HasLargeForks stores the resource forks of Macs in files, which have no size limit.
	HasLargeForks bool `json:",omitempty"`
	// RecycleDays is how long deleted files are retained, or 0 for a share without a recycle bin.
	RecycleDays int `json:",omitempty"`
}

// The metadata keys of SMBOptions.
const (
	SMBPrefix      = "smb:"
	KeyTimeMachine = SMBPrefix + "time_machine"
	KeyLargeForks  = SMBPrefix + "large_forks"
	KeyRecycleDays = SMBPrefix + "recycle_days"
)

const maxRecycleDays = 3650

// IsSMBOption reports whether a metadata key is an option. Other keys with SMBPrefix are the user's.
func IsSMBOption(key string) bool {
	return key == KeyTimeMachine || key == KeyLargeForks || key == KeyRecycleDays
}

// WithSMBOptions returns the metadata of a new share with the valid options of its origin's metadata
// that it does not set itself. It changes neither argument.
func WithSMBOptions(metadata, origin map[string]string) map[string]string {
	var merged map[string]string
	for key, value := range origin {
		if IsSMBOption(key) && new(SMBOptions).set(key, value) == nil {
			if merged == nil {
				merged = make(map[string]string)
			}
			merged[key] = value
		}
	}
	if merged == nil {
		return metadata
	}
	maps.Copy(merged, metadata)
	return merged
}

// ParseSMBOptions returns ErrInvalid for an invalid value, and ErrNotSupported for another protocol.
// Earlier releases accepted any value, so the result has the valid options even if there is an error.
func ParseSMBOptions(protocol Protocol, metadata map[string]string) (options SMBOptions, err error) {
	for _, key := range slices.Sorted(maps.Keys(metadata)) {
		if !IsSMBOption(key) {
			continue
		}
		if protocol != ProtocolSMB {
			return options, fmt.Errorf("metadata %.60q: is for shares over smb; this one is served over %s: %w", key, protocol, ErrNotSupported)
		}
		if invalid := options.set(key, metadata[key]); err == nil {
			err = invalid
		}
	}
	return options, err
}

func (o *SMBOptions) set(key, value string) error {
	flag := &o.HasTimeMachine
	switch key {
	case KeyLargeForks:
		flag = &o.HasLargeForks
	case KeyRecycleDays:
		days, err := strconv.ParseUint(value, 10, 16)
		if err != nil || days > maxRecycleDays {
			return fmt.Errorf("metadata %s: is %.60q, want 1 to %d days, or 0 for no recycle bin: %w", key, value, maxRecycleDays, ErrInvalid)
		}
		o.RecycleDays = int(days)
		return nil
	}
	if value != "true" && value != "false" {
		return fmt.Errorf("metadata %s: is %.60q, want true or false: %w", key, value, ErrInvalid)
	}
	*flag = value == "true"
	return nil
}
