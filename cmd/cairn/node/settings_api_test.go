package node

import (
	"reflect"
	"testing"
)

func TestListedConfigurationOmitsKey(t *testing.T) {
	var plain, unlocked valueLister
	plain.list("", "", reflect.ValueOf(Config{}))
	unlocked.list("", "", reflect.ValueOf(Config{key: []byte("secret")}))
	if len(unlocked.values) != len(plain.values) {
		t.Errorf("got %v, want %v", unlocked.values, plain.values)
	}
}
