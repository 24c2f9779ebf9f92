apiVersion: v2
name: quorate
description: A store for small, important, shared state that looks after itself
type: application
version: 0.7.0
appVersion: "0.7.0"
kubeVersion: ">=1.27.0-0"
