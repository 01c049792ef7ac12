package server

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Size limits of user input. Package fsm enforces them too, but checking here keeps oversized
// commands out of the Raft log.
const (
	maxDisplayName   = 255
	maxDescription   = 1024
	maxMetadata      = 128
	maxMetadataKey   = 255
	maxMetadataValue = 1023
	maxRules         = 1024
)

// checkName is like cairn.CheckName, but also rejects names that look like IDs, because requests
// accept both in the same fields.
func checkName(kind cairn.Kind, name string) error {
	if err := cairn.CheckName(string(kind), name); err != nil {
		return err
	}
	if isID(name) {
		return fmt.Errorf("%s name %q: looks like an ID; choose another one: %w", kind, name, cairn.ErrInvalid)
	}
	return nil
}

// parseOrGenerateID returns the canonical form of an ID that the caller chose, or a new ID for "".
func parseOrGenerateID(kind cairn.Kind, id string) (string, error) {
	switch {
	case id == "":
		return newID(), nil
	case !isID(id):
		return "", fmt.Errorf("%s ID %s: want a UUID: %w", kind, quoteTruncated(id), cairn.ErrInvalid)
	}
	return strings.ToLower(id), nil
}

func checkBytes(field, text string, limit int) error {
	if len(text) > limit {
		return fmt.Errorf("%s: has %d bytes, at most %d are allowed: %w", field, len(text), limit, cairn.ErrInvalid)
	}
	return nil
}

// checkCharacters limits the number of characters. Before command version 8, package fsm applies
// the same limits to the number of bytes.
func checkCharacters(field, text string, limit int) error {
	switch n := utf8.RuneCountInString(text); {
	case n == len(text):
		return checkBytes(field, text, limit)
	case n > limit:
		return fmt.Errorf("%s: has %d characters, at most %d are allowed: %w", field, n, limit, cairn.ErrInvalid)
	}
	return nil
}

// checkDetails validates the fields that describe a resource to users and programs.
func checkDetails(displayName, description string, metadata, annotations map[string]string) error {
	return cmp.Or(checkCharacters("display name", displayName, maxDisplayName), checkDescription(description), checkMetadata(metadata), checkPairs("annotation", annotations))
}

func checkDescription(text string) error {
	return checkCharacters("description", text, maxDescription)
}

func checkMetadata(metadata map[string]string) error { return checkPairs("metadata", metadata) }

// checkPairs validates metadata or annotations.
func checkPairs(field string, pairs map[string]string) error {
	if len(pairs) > maxMetadata {
		return fmt.Errorf("%s: has %d keys, at most %d are allowed: %w", field, len(pairs), maxMetadata, cairn.ErrInvalid)
	}
	for key, value := range pairs {
		if key == "" {
			return fmt.Errorf("%s: a key is empty: %w", field, cairn.ErrInvalid)
		}
		quoted := quoteTruncated(key)
		if err := cmp.Or(checkCharacters(field+" key "+quoted, key, maxMetadataKey), checkCharacters(field+" value of "+quoted, value, maxMetadataValue)); err != nil {
			return err
		}
	}
	return nil
}

// checkPairsUpdate validates a change of metadata or annotations.
func checkPairsUpdate(field string, set map[string]string, remove []string) error {
	if len(remove) > maxMetadata {
		return fmt.Errorf("%s: %d keys to remove, at most %d are allowed: %w", field, len(remove), maxMetadata, cairn.ErrInvalid)
	}
	return checkPairs(field, set)
}

// nilIfEmpty returns nil for an empty map. An empty map in a new field of a command would make the
// command require a newer version.
func nilIfEmpty(pairs map[string]string) map[string]string {
	if len(pairs) == 0 {
		return nil
	}
	return pairs
}

// checkPoolObjectName validates the name of a storage object in a pool. The name must be a single
// path element and must not start with a dot.
func checkPoolObjectName(name string) error {
	switch {
	case name == "":
		return fmt.Errorf("object: name is missing: %w", cairn.ErrInvalid)
	case len(name) > cairn.MaxNameLength:
		return fmt.Errorf("object %s: has %d bytes, at most %d are allowed: %w", quoteTruncated(name), len(name), cairn.MaxNameLength, cairn.ErrInvalid)
	case strings.HasPrefix(name, "."), strings.ContainsRune(name, '/'), strings.ContainsFunc(name, unicode.IsControl):
		return fmt.Errorf("object %s: want the plain name of an entry in the pool, without / and not beginning with a dot: %w", quoteTruncated(name), cairn.ErrInvalid)
	}
	return nil
}

// parseFormat validates a request's share format. The empty string means any format.
func parseFormat(text string) (cairn.Format, error) {
	switch f := cairn.Format(text); f {
	case "", cairn.FormatFiles, cairn.FormatBlock:
		return f, nil
	}
	return "", fmt.Errorf("format %s: want files or block: %w", quoteTruncated(text), cairn.ErrInvalid)
}

// parseProtocol validates a request's protocol for a share of the given format. If text is empty,
// it returns the first suitable protocol that some pool serves.
func parseProtocol(v *fsm.View, text string, format cairn.Format) (cairn.Protocol, error) {
	all := cairn.Protocols(format)
	if text == "" {
		for _, protocol := range all {
			for pool := range v.Pools() {
				if slices.Contains(pool.Protocols, protocol) {
					return protocol, nil
				}
			}
		}
		return all[0], nil
	}
	if strings.Contains(text, ",") {
		return "", fmt.Errorf("protocol %s: a share has one protocol, because the servers do not know each other's locks and permissions; want %s: %w", quoteTruncated(text), strings.Join(toStrings(all), " or "), cairn.ErrInvalid)
	}
	if !slices.Contains(all, cairn.Protocol(text)) {
		return "", fmt.Errorf("protocol %s: want %s: %w", quoteTruncated(text), strings.Join(toStrings(all), " or "), cairn.ErrInvalid)
	}
	return cairn.Protocol(text), nil
}

// parseTTL converts a count of units to a duration of at most limit. A count of 0 selects the
// default.
func parseTTL(what string, count int64, unit, defaultTTL, limit time.Duration) (time.Duration, error) {
	switch {
	case count == 0:
		return defaultTTL, nil
	case count < 0 || count > int64(limit/unit):
		return 0, fmt.Errorf("%s: must be at least 1 and at most %d: %w", what, limit/unit, cairn.ErrInvalid)
	}
	return time.Duration(count) * unit, nil
}

// parseAccessRule validates an access rule from a request, and converts its address, user or common
// name to canonical form.
func parseAccessRule(kind, who, level string, isSnapshot bool) (cairn.AccessRule, error) {
	rule := cairn.AccessRule{Kind: cairn.AccessKind(kind), Who: who, Level: cairn.AccessLevel(level)}
	if level == "" && isSnapshot {
		rule.Level = cairn.AccessRO
	}
	if rule.IsAdmin, rule.HasHome = rule.Level == cairn.AccessAdmin, rule.Level == cairn.AccessHome; rule.IsAdmin || rule.HasHome {
		rule.Level = cairn.AccessRW
	}
	switch {
	case rule.Level != cairn.AccessRW && rule.Level != cairn.AccessRO:
		return rule, fmt.Errorf("access level %s: want rw or ro, or for SMB admin or home: %w", quoteTruncated(level), cairn.ErrInvalid)
	case isSnapshot && rule.Level == cairn.AccessRW:
		return rule, fmt.Errorf("access level %s: a snapshot can only be read; use ro: %w", level, cairn.ErrInvalid)
	}
	var err error
	rule.Who, err = parseAccessRuleClient(rule.Kind, who)
	return rule, err
}

// parseAccessRuleClient validates the address, user or common name that a rule applies to, and
// returns it in canonical form.
func parseAccessRuleClient(kind cairn.AccessKind, who string) (string, error) {
	switch kind {
	case cairn.AccessIP:
		prefix, err := cairn.ParseClient(who)
		if err != nil {
			return "", shortenAddressParseError(who, err)
		}
		if prefix.IsSingleIP() {
			return prefix.Addr().String(), nil
		}
		return prefix.String(), nil
	case cairn.AccessUser:
		return who, cairn.CheckName("user", who)
	case cairn.AccessGroup:
		return who, cairn.CheckUserGroup(who)
	case cairn.AccessCert:
		if who == "" || len(who) > cairn.MaxNameLength || strings.ContainsFunc(who, unicode.IsControl) {
			return "", fmt.Errorf("common name %s: want 1 to %d printable bytes: %w", quoteTruncated(who), cairn.MaxNameLength, cairn.ErrInvalid)
		}
		return who, nil
	case cairn.AccessDomain:
		return who, checkBytes("domain account", who, cairn.MaxNameLength)
	}
	return "", fmt.Errorf("access kind %s: want ip, user, group, domain or cert: %w", quoteTruncated(string(kind)), cairn.ErrInvalid)
}

// shortenAddressParseError returns a shorter error if the client address that failed to parse is
// too long to quote.
func shortenAddressParseError(who string, err error) error {
	if len(who) <= 60 {
		return err
	}
	return fmt.Errorf("client %s: is neither an address nor a CIDR: %w", quoteTruncated(who), cairn.ErrInvalid)
}
