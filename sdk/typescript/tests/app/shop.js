const express = require("express");
const { RefusedError } = require("quorate");

/** Sells ten seats of each show. */
exports.shop = (client) =>
    express().post("/shows/:show", async (request, response) => {
        try {
            const seat = await client.counter(request.params.show).add(1, { max: 10 });
            response.json({ seat: Number(seat) });
        } catch (error) {
            if (!(error instanceof RefusedError)) throw error;
            response.sendStatus(409);
        }
    });
