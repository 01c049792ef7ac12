package samba

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestDomainRules(t *testing.T) {
	corp := &Domain{Workgroup: "CORP", Realm: "CORP.TEST"}
	for who, want := range map[string]any{
		"alice":             `write list = - "CORP\alice" "+CORP\alice"`,
		`corp.test\A Group`: `write list = - "CORP\A Group" "+CORP\A Group"`,
		"&R&D":              `write list = - "CORP\&R&D" "+CORP\&R&D"`,
		"S-1-1-0":           `write list = - "CORP\S-1-1-0" "+CORP\S-1-1-0"`,
		`OTHER\alice`:       cairn.ErrNotSupported,
		`CORP\`:             cairn.ErrInvalid,
		`CORP\a\b`:          cairn.ErrInvalid,
		"two  spaces":       cairn.ErrInvalid,
		"%U":                cairn.ErrInvalid,
		`a" "b`:             cairn.ErrInvalid,
		"a\nguest ok":       cairn.ErrInvalid,
	} {
		list, err := Config{}.buildAccessList([]cairn.AccessRule{{Kind: cairn.AccessDomain, Who: who, Level: cairn.AccessRW}}, false)
		if err == nil {
			err = corp.checkRules(list)
		}
		config := string(Config{}.renderSMBConf("/run/x", map[string]service{"s": {settings: settings{access: list}}}, nil, corp))
		if line, ok := want.(string); !ok && !errors.Is(err, want.(error)) {
			t.Errorf("%q: got %v; want %v", who, err, want)
		} else if ok && (err != nil || !strings.Contains(config, line+"\n") || strings.Contains(config, "%u")) {
			t.Errorf("%q: got %v; want %s and no user name in a command:\n%s", who, err, line, config)
		}
	}
}

func TestDomainRulesDoNotMixWithOthers(t *testing.T) {
	rules := []cairn.AccessRule{{Kind: cairn.AccessDomain, Who: "alice", Level: cairn.AccessRW}, {Kind: cairn.AccessIP, Who: "10.0.0.0/8", Level: cairn.AccessRW}}
	if _, err := (Config{}).buildAccessList(rules, false); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("got %v", err)
	}
}
