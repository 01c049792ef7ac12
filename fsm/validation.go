package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
)

// Limits on user input. The metadata limits match Manila's.
const (
	maxID            = 64
	maxDisplayName   = 255
	maxDescription   = 1024
	maxMetadataKey   = 255
	maxMetadataValue = 1023
	maxMetadata      = 128
)

// checkID rejects an identifier that would be ambiguous in a table key. Programs generate
// identifiers, so the error message addresses a programmer.
func checkID[ID ~string](kind cairn.Kind, id ID) error {
	bad := func(r rune) bool { return !(r == '-' || r < 0x80 && (unicode.IsLetter(r) || unicode.IsDigit(r))) }
	if id == "" || len(id) > maxID || slices.ContainsFunc([]rune(string(id)), bad) {
		return wrapf(cairn.ErrInvalid, "%s identifier %.80q: want 1 to %d letters, digits and dashes", kind, string(id), maxID)
	}
	return nil
}

// checkText rejects text that is too long or would garble a terminal or table. It allows newlines
// and tabs only if multiline is set.
func checkText(field, text string, limit int, multiline bool) error {
	if len(text) > limit {
		return wrapf(cairn.ErrInvalid, "%s: has %d bytes, at most %d are allowed", field, len(text), limit)
	}
	if !utf8.ValidString(text) {
		return wrapf(cairn.ErrInvalid, "%s: is not valid UTF-8", field)
	}
	for _, r := range text {
		if unicode.IsControl(r) && !(multiline && (r == '\n' || r == '\t')) {
			return wrapf(cairn.ErrInvalid, "%s: character %q is not allowed", field, r)
		}
	}
	return nil
}

// checkObjectName rejects a name that no object in any pool can have. Each driver applies further
// restrictions.
func checkObjectName(name string) error {
	if name == "" || name == "." || name == ".." || slices.Contains([]byte(name), '/') {
		return wrapf(cairn.ErrInvalid, "object name %q: want the name of an entry of the pool", name)
	}
	return checkText("object name", name, cairn.MaxNameLength, false)
}

// checkCharacters is like checkText, but its limit counts characters, as OpenStack's limits do.
func checkCharacters(field, text string, limit int, multiline bool) error {
	switch n := utf8.RuneCountInString(text); {
	case n <= limit:
		limit = len(text)
	case n < len(text):
		return wrapf(cairn.ErrInvalid, "%s: has %d characters, at most %d are allowed", field, n, limit)
	}
	return checkText(field, text, limit, multiline)
}

// checkDetails validates the fields that describe a resource to users and programs.
func (v *View) checkDetails(displayName *string, description string, metadata, annotations map[string]string) error {
	check := checkText
	if v.hasVersion(annotationsVersion) {
		check = checkCharacters
	}
	if displayName != nil {
		if err := checkCharacters("display name", *displayName, maxDisplayName, false); err != nil {
			return err
		}
	}
	return cmp.Or(check("description", description, maxDescription, true), checkPairs("metadata", metadata, check), checkAnnotations(annotations, MaxAnnotationBytes))
}

func checkMetadata(metadata map[string]string) error {
	return checkPairs("metadata", metadata, checkText)
}

// checkPairs validates metadata or annotations. check is checkText or checkCharacters.
func checkPairs(field string, pairs map[string]string, check func(field, text string, limit int, multiline bool) error) error {
	if len(pairs) > maxMetadata {
		return wrapf(cairn.ErrInvalid, "%s: has %d keys, at most %d are allowed", field, len(pairs), maxMetadata)
	}
	for _, key := range sortedKeys(pairs) {
		if key == "" {
			return wrapf(cairn.ErrInvalid, "%s: a key is empty", field)
		}
		if err := check(field+" key", key, maxMetadataKey, false); err != nil {
			return err
		}
		if err := check(fmt.Sprintf("%s value of %q", field, key), pairs[key], maxMetadataValue, true); err != nil {
			return err
		}
	}
	return nil
}

// CheckZone returns the error with which RegisterNode would reject a zone.
func CheckZone(zone string) error { return checkText("zone", zone, cairn.MaxNameLength, false) }

// CheckLabels returns the error with which RegisterNode would reject labels.
func CheckLabels(labels map[string]string) error { return checkMetadata(labels) }

// updatedMetadata returns a copy of old without the keys in remove, and then with the pairs in set
// added.
func updatedMetadata(old, set map[string]string, remove []string) map[string]string {
	row := make(map[string]string, len(old)+len(set))
	maps.Copy(row, old)
	maps.DeleteFunc(row, func(key, _ string) bool { return slices.Contains(remove, key) })
	maps.Copy(row, set)
	return row
}

// sortedKeys returns the keys of m in order. Errors are part of a command's result, so they must
// not depend on map iteration order.
func sortedKeys(m map[string]string) []string {
	keys := make([]string, 0, len(m))
	for key := range m {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return keys
}

// canonicalClient returns the stored form of an IP rule's Who field. A single address has no prefix
// length.
func canonicalClient(prefix netip.Prefix) string {
	if prefix.IsSingleIP() {
		return prefix.Addr().String()
	}
	return prefix.String()
}

// transitionStatus sets *status to next if that transition is legal. Every status change goes
// through this function.
func transitionStatus(ref cairn.Ref, status *cairn.Status, next cairn.Status) error {
	if !status.CanBecome(next) {
		return wrapf(cairn.ErrPrecondition, "%s: is %s and cannot become %s", ref, *status, next)
	}
	*status = next
	return nil
}

// mergeFault returns the fault to store when found is observed and old is stored. A fault that is
// observed again keeps its original start time.
func (tx *Tx) mergeFault(old, found cairn.Fault) cairn.Fault {
	found.Message = truncateMessage(found.Message)
	switch {
	case found.Healthy():
		return cairn.Fault{}
	case found.Code == old.Code && found.Message == old.Message:
		return old
	case found.At == 0:
		found.At = tx.meta.At
	}
	return found
}

// truncateMessage shortens a message, such as the output of a storage tool, to fit a row or event.
func truncateMessage(message string) string {
	if len(message) <= maxDescription {
		return message
	}
	return strings.ToValidUTF8(message[:maxDescription], "") + "…"
}
