package cairn

import "testing"

func TestRateLimitsApplyOnlyToSelectedConsumer(t *testing.T) {
	limits := Rate{Operations: 500, Bytes: 50 << 20}
	for consumer, want := range map[string]struct{ server, hosts Rate }{
		"": {server: limits}, ConsumerBackEnd: {server: limits}, ConsumerFrontEnd: {hosts: limits},
	} {
		specs := map[string]string{SpecOperations: "500", SpecBytes: "50MiB", SpecConsumer: consumer}
		if server, hosts := RateOf(specs, ConsumerBackEnd), RateOf(specs, ConsumerFrontEnd); server != want.server || hosts != want.hosts {
			t.Errorf("consumer %q: server limits %v, host limits %v; want %v", consumer, server, hosts, want)
		}
	}
}
