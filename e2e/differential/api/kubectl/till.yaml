apiVersion: shop.example.com/v1
kind: Till
metadata: {name: front}
spec: {open: true, notes: [a, b]}
