// Command addons is what the test cluster needs besides Kubernetes itself: etcd, DNS and
// volumes. The name it is called by selects the component.
package main

import (
	"fmt"
	"os"
	"path/filepath"
)

func main() {
	if err := run(filepath.Base(os.Args[0]), os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(name string, args []string) error {
	switch name {
	case "etcd":
		return runEtcd(args)
	case "cluster-dns":
		return runDNS(args)
	case "cluster-volumes":
		return runVolumes(args)
	default:
		return fmt.Errorf("unknown component %q", name)
	}
}
