package cairn

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// The limits of a Fibre Channel host.
const (
	MaxHostPorts = 16
	// MaxLUN is the highest number without the bits of an addressing method. A host that interprets
	// those bits could take a higher number for a lower one.
	MaxLUN = 16383
)

// ParsePortNames parses the names of Fibre Channel ports (WWPNs), which commas separate. It returns
// them sorted and without repetitions, each as 16 lower-case hexadecimal digits.
func ParsePortNames(text string) ([]string, error) {
	var names []string
	for item := range strings.SplitSeq(text, ",") {
		name := strings.ReplaceAll(strings.TrimPrefix(strings.ToLower(item), "0x"), ":", "")
		if number, err := hex.DecodeString(name); err != nil || len(number) != 8 {
			return nil, fmt.Errorf("port name %.60q: want 16 hexadecimal digits, as in /sys/class/fc_host/*/port_name: %w", item, ErrInvalid)
		}
		names = append(names, name)
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}
