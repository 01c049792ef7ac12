package server

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Size limits of user input. Package fsm enforces them too, but checking here keeps oversized
// commands out of the Raft log.
const (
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

func checkDescription(text string) error {
	if len(text) > maxDescription {
		return fmt.Errorf("description: has %d bytes, at most %d are allowed: %w", len(text), maxDescription, cairn.ErrInvalid)
	}
	return nil
}

func checkMetadata(metadata map[string]string) error {
	if len(metadata) > maxMetadata {
		return fmt.Errorf("metadata: has %d keys, at most %d are allowed: %w", len(metadata), maxMetadata, cairn.ErrInvalid)
	}
	for key, value := range metadata {
		switch {
		case key == "":
			return fmt.Errorf("metadata: a key is empty: %w", cairn.ErrInvalid)
		case len(key) > maxMetadataKey:
			return fmt.Errorf("metadata key %s: has %d bytes, at most %d are allowed: %w", quoteTruncated(key), len(key), maxMetadataKey, cairn.ErrInvalid)
		case len(value) > maxMetadataValue:
			return fmt.Errorf("metadata value of %s: has %d bytes, at most %d are allowed: %w", quoteTruncated(key), len(value), maxMetadataValue, cairn.ErrInvalid)
		}
	}
	return nil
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
	switch {
	case rule.Level != cairn.AccessRW && rule.Level != cairn.AccessRO:
		return rule, fmt.Errorf("access level %s: want rw or ro: %w", quoteTruncated(level), cairn.ErrInvalid)
	case isSnapshot && rule.Level == cairn.AccessRW:
		return rule, fmt.Errorf("access level rw: a snapshot can only be read; use ro: %w", cairn.ErrInvalid)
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
	case cairn.AccessCert:
		if who == "" || len(who) > cairn.MaxNameLength || strings.ContainsFunc(who, unicode.IsControl) {
			return "", fmt.Errorf("common name %s: want 1 to %d printable bytes: %w", quoteTruncated(who), cairn.MaxNameLength, cairn.ErrInvalid)
		}
		return who, nil
	}
	return "", fmt.Errorf("access kind %s: want ip, user or cert: %w", quoteTruncated(string(kind)), cairn.ErrInvalid)
}

// shortenAddressParseError returns a shorter error if the client address that failed to parse is
// too long to quote.
func shortenAddressParseError(who string, err error) error {
	if len(who) <= 60 {
		return err
	}
	return fmt.Errorf("client %s: is neither an address nor a CIDR: %w", quoteTruncated(who), cairn.ErrInvalid)
}
