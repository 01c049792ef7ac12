// Package resource has the translations between OpenStack and Cairn that Manila and Cinder share.
package resource

import (
	"cmp"
	"strings"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

// NewName returns a unique Cairn name that resembles a display name, such as "my-data-3f9a1c07b2".
// kind, such as "share", replaces a display name that has no usable character.
func NewName(kind cairn.Kind, displayName string) string {
	const maxStem, suffixLength = 40, 10
	words := strings.FieldsFunc(displayName, func(r rune) bool { return !isAlphanumeric(r) })
	stem := cmp.Or(strings.Join(words, "-"), string(kind))
	id := uuid.NewString()
	return stem[:min(len(stem), maxStem)] + "-" + id[len(id)-suffixLength:]
}

func isAlphanumeric(r rune) bool {
	return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9'
}

// DisplayName returns the name that OpenStack's clients see.
func DisplayName(name string, displayName *string) string {
	if displayName != nil {
		return *displayName
	}
	return name
}

// IsID reports whether text has the form of an ID. Cairn's API also accepts names where OpenStack's
// accepts only IDs.
func IsID(text string) bool { return len(text) == 36 && uuid.Validate(text) == nil }

// DerivedID returns a stable ID for something that has one in OpenStack and none in Cairn.
func DerivedID(parts ...string) string {
	return uuid.NewSHA1(uuid.NameSpaceOID, []byte(strings.Join(parts, "\x00"))).String()
}

const gib = 1 << 30

// GiB converts bytes to GiB, and rounds up.
func GiB(bytes int64) int64 { return (bytes + gib - 1) / gib }

// Bytes converts a size that a client requests.
func Bytes(size rest.Int) (int64, error) {
	const maxGiB = 1 << 30
	if size < 1 || size > maxGiB {
		return 0, rest.BadRequest("size %d: want 1 to %d GiB", size, maxGiB)
	}
	return int64(size) * gib, nil
}

// Backend returns the host of a pool's service, as in "n1@data". Each pool is a back end.
func Backend(node, pool string) string { return node + "@" + pool }

// Host returns OpenStack's name of a pool, as in "n1@data#data".
func Host(node, pool string) string { return Backend(node, pool) + "#" + pool }

// ParseHost is the inverse of Host and Backend.
func ParseHost(host string) (node, pool string, ok bool) {
	backend, named, hasPool := strings.Cut(host, "#")
	node, pool, _ = strings.Cut(backend, "@")
	return node, pool, cairn.CheckName("node", node) == nil && cairn.CheckName("pool", pool) == nil && (!hasPool || named == pool)
}

// DefaultZone is the availability zone of the nodes that have no zone.
const DefaultZone = "nova"

// AvailabilityZone returns OpenStack's name of a zone.
func AvailabilityZone(zone string) string { return cmp.Or(zone, DefaultZone) }
